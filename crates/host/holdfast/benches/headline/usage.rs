//! Resource usage of processes, and the unit of CPU time: one P-256 verification.

use std::collections::HashMap;
use std::ffi::OsString;
use std::hint::black_box;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use minca_record::signature::PublicKey;

/// The CPU seconds of a process and its children, running or exited.
pub(crate) fn cpu_seconds(pid: u32) -> f64 {
    let pid = pid.to_string();
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let ticks = processes.filter_map(|entry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).ok()?;
        // From the third field of proc_pid_stat(5).
        let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let times = fields[11..15].iter().map(|t| t.parse::<f64>().unwrap());
        (entry.file_name() == *pid || fields[1] == pid).then(|| times.sum::<f64>())
    });
    ticks.sum::<f64>() / 100.0
}

/// The CPU time of one process, for work that is too short for the ticks of [`cpu_seconds`].
pub(crate) struct CpuClock {
    pid: u32,
    /// The seconds of each thread at its last reading.
    threads: HashMap<OsString, f64>,
    at_start: f64,
}

impl CpuClock {
    /// A thread's time is unreadable once it has ended. A thread of a pool idles for longer than
    /// this before it ends.
    pub(crate) const READING_INTERVAL: Duration = Duration::from_secs(1);

    pub(crate) fn start(pid: u32) -> CpuClock {
        let mut clock = CpuClock {
            pid,
            threads: HashMap::new(),
            at_start: 0.0,
        };
        clock.at_start = clock.seconds();
        clock
    }

    /// The seconds since the start.
    pub(crate) fn seconds(&mut self) -> f64 {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid)).unwrap();
        for thread in threads.flatten() {
            if let Some(seconds) = scheduled_seconds(&thread.path()) {
                self.threads.insert(thread.file_name(), seconds);
            }
        }
        self.threads.values().sum::<f64>() - self.at_start
    }
}

/// How often the running threads of a process have gone to sleep.
pub(crate) fn thread_sleeps(pid: u32) -> f64 {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
        .unwrap()
        .flatten();
    let sleeps = threads.filter_map(|thread| {
        let status = std::fs::read_to_string(thread.path().join("status")).ok()?;
        let count = status
            .lines()
            .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        count.trim().parse::<f64>().ok()
    });
    sleeps.sum()
}

/// The bytes that a process has caused to be written to a disk.
pub(crate) fn written_bytes(pid: u32) -> f64 {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
    let mut lines = io.lines();
    let bytes = lines.find_map(|line| line.strip_prefix("write_bytes: "));
    bytes.unwrap().parse().unwrap()
}

/// A memory field of `/proc/PID/status`, such as `VmRSS`.
pub(crate) fn memory_kib(pid: u32, field: &str) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let (_, rest) = status.split_once(&format!("{field}:")).unwrap();
    rest.split_whitespace().next().unwrap().parse().unwrap()
}

/// Times the host's signature verifier.
pub(crate) struct Calibration {
    key: PublicKey,
    /// Distinct signatures, because repeating one trains the branch predictor.
    signed: Vec<([u8; 600], [u8; 64])>,
}

impl Calibration {
    pub(crate) fn new() -> Calibration {
        let signer = testkit::signer::key(7);
        let signed = (0..1_000_u64).map(|number| {
            let mut message = [7; 600];
            message[..8].copy_from_slice(&number.to_be_bytes());
            (message, signer.sign(&message))
        });
        Calibration {
            key: PublicKey::parse(&signer.did().to_string()).unwrap(),
            signed: signed.collect(),
        }
    }

    /// Runs `work`, and also returns the CPU seconds of one verification. Samples are taken
    /// throughout, so that changes in the machine's speed affect both alike.
    pub(crate) async fn during<T>(self, work: impl Future<Output = T>) -> (T, f64) {
        let (running, stop) = sync_channel::<()>(0);
        let sampler = std::thread::spawn(move || {
            let before = thread_cpu_seconds();
            let mut count = 0;
            for batch in self.signed.chunks(50).cycle() {
                for (message, signature) in batch {
                    assert!(black_box(&self.key).verify(message, signature));
                }
                count += batch.len();
                let pause = stop.recv_timeout(Duration::from_millis(200));
                if pause == Err(RecvTimeoutError::Disconnected) {
                    break;
                }
            }
            (thread_cpu_seconds() - before) / count as f64
        });
        let output = work.await;
        drop(running);
        (output, sampler.join().unwrap())
    }
}

fn thread_cpu_seconds() -> f64 {
    scheduled_seconds(Path::new("/proc/thread-self")).unwrap()
}

/// The CPU time of the thread with this folder in `/proc`. The kernel updates it whenever the
/// thread blocks.
fn scheduled_seconds(thread: &Path) -> Option<f64> {
    let stat = std::fs::read_to_string(thread.join("schedstat")).ok()?;
    Some(stat.split(' ').next()?.parse::<f64>().ok()? / 1e9)
}
