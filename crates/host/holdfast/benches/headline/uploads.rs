//! Slow uploads beside a photo, and what the spool costs a fast upload.

use std::cell::Cell;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use clock::UnixTime;
use futures::future::join_all;
use futures::{StreamExt, stream};
use minca_client::Space;
use minca_hosting::constants::{PASSES, SUBSCRIPTIONS_PATH};
use minca_hosting::pass::{pass_body, pass_key};
use minca_hosting::request::Request;
use minca_record::content_id::ContentId;
use minca_record::derive::SpaceKey;
use minca_record::files::{CHUNK_SIZE, ChunkList, FileRef};
use minca_record::hash::sha256;
use minca_record::json::Object;
use minca_record::version::Version;
use minca_sync::envelope::{Envelope, write_sync};
use minca_sync::frame::Frame;
use minca_sync::message::{MAX_FILE_BYTES, Message, Part, write_file_bytes, write_file_done};
use testkit::accounts;
use testkit::cgroup::Cgroup;
use testkit::raw_client::{BINARY, RawFrame, RawSocket, SocketEvent, http};
use testkit::signer::{Draft, VersionSigner, key};
use tokio::time::{sleep, timeout};

use crate::client::TIMEOUT;
use crate::file::{STORED_FILES, Transfer, upload};
use crate::host::{self, Host, Storage};
use crate::report::Report;
use crate::report::Target::{AtLeast, AtMost};
use crate::tenant::{Tenant, enroll};
use crate::usage::{cpu_seconds, memory_kib};
use crate::{Run, scaled};

const PHONES: usize = 500;
const VIDEO_CHUNKS: usize = 400;
const PHOTO_CHUNKS: usize = 8;

const PART_BYTES: usize = 20 * CHUNK_SIZE as usize;

const SPOOL_RUNS: usize = 7;

const FREE_TIER: [&str; 5] = [
    "--billing-price-per-gb=1",
    "--free-tier-enabled=true",
    "--free-tier-account-size=1GB",
    "--hosting-new-subscriptions-per-day=1000000",
    "--hosting-requests-per-minute=1000000",
];

/// The phones start one after another, so their parts reach the bucket at an even rate.
pub(crate) async fn phones(run: Run, report: &mut Report) {
    photos_beside_videos(run, 1.0, 0.5, report).await;
}

/// The phones start in the same moment, so all their parts are complete at once.
pub(crate) async fn lockstep(run: Run, report: &mut Report) {
    photos_beside_videos(run, 0.0, 1.35, report).await;
}

/// The phones start during `ramp`, and the photos follow for `window`. Both are multiples of the
/// time that a phone needs for one part.
async fn photos_beside_videos(run: Run, ramp: f64, window: f64, report: &mut Report) {
    let cgroup = Cgroup::with_limit(1 << 30);
    let folder = tempfile::tempdir().unwrap();
    let script = folder.path().join("holdfast");
    let group = cgroup.path().display();
    let binary = host::binary();
    let text = format!("#!/bin/sh\necho $$ > '{group}/cgroup.procs'\nexec '{binary}' \"$@\"\n");
    std::fs::write(&script, text).unwrap();
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();
    let storage = Storage::with_binary(script.display().to_string(), run.backend);
    let host = storage.serve(&FREE_TIER);

    // The host would disconnect a phone that dialled early, and then answered no ping.
    let count = scaled(PHONES, run.scale);
    let sign_ups = stream::iter(0..=count).map(|number| sign_up(&host, number));
    let tenants: Vec<Tenant> = sign_ups.buffered(16).collect().await;
    let dials = stream::iter(tenants).map(async |tenant| {
        let socket = tenant.dial(host.address).await.unwrap();
        Phone { tenant, socket }
    });
    let mut phones: Vec<Phone> = dials.buffered(16).collect().await;
    eprintln!("  measuring: pid {}", host.pid());
    let mut photographer = phones.remove(0);
    let mut idle = Vec::new();
    for _ in 0..5 {
        idle.push(photographer.time_photo(&host).await);
    }

    let before = host.metrics().await;
    let video = File::new(VIDEO_CHUNKS);
    let sent = vec![Cell::new(0); count];
    let megabits = std::env::var("MEGABITS").map_or(1.0, |text| text.parse().unwrap());
    let rate = megabits * 1e6;
    let part_time = Duration::from_secs_f64(wire_bits(PART_BYTES) / rate);
    let ramp = part_time.mul_f64(ramp);
    let window = part_time.mul_f64(window);
    let uploads = phones.iter_mut().zip(&sent).enumerate();
    let uploads = join_all(uploads.map(async |(number, (phone, sent))| {
        phone.idle(ramp.mul_f64(number as f64 / count as f64)).await;
        phone.upload(&video, rate, sent).await;
    }));

    let mut busy = Vec::new();
    let photos = async {
        photographer.idle(ramp).await;
        sent.iter().for_each(|sent| sent.set(0));
        let started = Instant::now();
        let cpu_before = cpu_seconds(host.pid());
        while started.elapsed() < window {
            sleep(Duration::from_secs(2)).await;
            let photo = timeout(TIMEOUT, photographer.time_photo(&host)).await;
            busy.push(photo.expect("the host did not store a photo"));
        }
        let seconds = started.elapsed().as_secs_f64();
        (seconds, (cpu_seconds(host.pid()) - cpu_before) / seconds)
    };
    let (seconds, cores) = tokio::select! {
        _ = uploads => unreachable!("the uploads have no end"),
        measured = photos => measured,
    };

    let speed = |bytes: usize| wire_bits(bytes) / seconds / 1e6;
    let mean = speed(sent.iter().map(Cell::get).sum::<usize>() / count);
    let slowest = speed(sent.iter().map(Cell::get).min().unwrap());
    report.add("mean upload, Mbit/s", mean, AtLeast(0.8 * megabits));
    report.add("slowest upload, to the mean", slowest / mean, AtLeast(0.8));

    let idle = median(idle);
    let worst = busy.iter().copied().fold(0.0, f64::max);
    report.add("photo on an idle host, s", idle, None);
    report.add("photos beside the uploads", busy.len() as f64, None);
    report.add("photo's median delay, s", median(busy) - idle, None);
    report.add("photo's worst delay, s", worst - idle, AtMost(2.0));

    let resident = memory_kib(host.pid(), "VmHWM") / 1024.0;
    let charged = (cgroup.peak_bytes() >> 20) as f64;
    report.add("peak RSS, MiB", resident, None);
    report.add("peak with the page cache, MiB", charged, None);
    report.add("host's cores", cores, None);
    host.metrics().await.limit_hits(&before);
}

pub(crate) async fn spool(run: Run, report: &mut Report) {
    let measure = async |flags: &[&str]| {
        let storage = Storage::new(run.backend);
        let host = storage.serve(flags);
        let tenant = enroll(&host, 1).await.remove(0);
        let bytes = scaled(256 << 20, run.scale);
        let (transfer, _) = upload(&host, &host.url, &tenant, bytes).await;
        transfer
    };
    let mut spooled = Vec::new();
    let mut in_memory = Vec::new();
    for _ in 0..SPOOL_RUNS {
        spooled.push(measure(&[]).await);
        in_memory.push(measure(&["--files-spool-size=0"]).await);
    }

    // Neighbouring runs meet the same load from other programs.
    let ratios = spooled
        .iter()
        .zip(&in_memory)
        .map(|(with, without)| with.megabytes_per_second / without.megabytes_per_second);
    let ratio = median(ratios.collect());
    for (name, transfers) in [("with the spool", spooled), ("without it", in_memory)] {
        let of = |value: fn(&Transfer) -> f64| median(transfers.iter().map(value).collect());
        let speed = of(|transfer| transfer.megabytes_per_second);
        let cpu = of(|transfer| transfer.cpu_seconds_per_gb);
        report.add(&format!("upload {name}, MB/s"), speed, None);
        report.add(&format!("host's CPU per GB {name}, s"), cpu, None);
    }
    report.add("speed with the spool, to that without", ratio, AtLeast(0.9));
}

/// A frame carries its bytes in base64.
fn wire_bits(file_bytes: usize) -> f64 {
    file_bytes as f64 * 4.0 / 3.0 * 8.0
}

/// Frames a message with a mask of zero, so that the phones need not mask its bytes.
fn with_header(message: &[u8]) -> Vec<u8> {
    let header = RawFrame {
        mask: Some([0; 4]),
        claimed_length: Some(message.len() as u64),
        ..RawFrame::new(BINARY, [])
    };
    [&header.encode(), message].concat()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// A file that repeats one random chunk, so that it takes no memory here.
struct File {
    chunk: Vec<u8>,
    list: ChunkList,
}

impl File {
    fn new(chunks: usize) -> File {
        let mut chunk = vec![0; CHUNK_SIZE as usize];
        rand::fill(&mut chunk[..]);
        let digests = sha256(&chunk).repeat(chunks);
        let list = ChunkList::from_digests(chunks as u64 * CHUNK_SIZE, digests).unwrap();
        File { chunk, list }
    }
}

/// A connected device of a free account.
struct Phone {
    tenant: Tenant,
    socket: RawSocket,
}

/// Makes a free account, and a pass for its space. A whole client would take far longer.
async fn sign_up(host: &Host, number: usize) -> Tenant {
    let tenant = Tenant::new(number);
    let account = tenant.device.account();
    let root = account.root_key();
    let carry_key = SpaceKey::new(rand::random());
    let carry = accounts::private_space(&[account.did()], &carry_key);

    let invite = accounts::invite(&carry, Some(&carry_key), None, root, None);
    let body = Object::from([("account", account.did().to_string()), ("invite", invite)]);
    let body = body.canonical();
    let subscription = key(10_000 + number as u64);
    let target = format!("{SUBSCRIPTIONS_PATH}{}/carry", subscription.did());
    let request = Request {
        method: "PUT",
        target: &target,
        body: &body,
    };
    let head = format!(
        "PUT {target} HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\
         Authorization: {}\r\nContent-Length: {}\r\n\r\n",
        request.authorize(&subscription, UnixTime::now().seconds()),
        body.len()
    );
    let response = http(host.address, &[head.as_bytes(), &body].concat(), TIMEOUT).await;
    assert_eq!(response.unwrap().status, 200);

    let record = pass_key(&tenant.space.id());
    let body = pass_body(tenant.space.constitution(), tenant.space.current_key());
    let sealed = accounts::sealed(&carry_key, carry.id(), PASSES, &record, body);
    let draft = Draft {
        collection: PASSES,
        ..Draft::first("", "")
    };
    let mut pass = VersionSigner::new(root.clone(), &carry).write_with(&draft, |version| {
        version.insert("key", record);
        version.insert("bodyHash", ContentId::of(&sealed.canonical()).to_string());
    });
    pass.insert("body", sealed);

    let writer = Tenant::in_space(number, account, Space::with_keys(carry, [carry_key]));
    let push = writer.request(&[Version::from_json(pass.into()).unwrap()]);
    let mut socket = writer.dial(host.address).await.unwrap();
    push.call(&mut socket).await.unwrap();
    tenant
}

impl Phone {
    /// Only answers pings.
    async fn idle(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            let event = self.socket.recv(left).await.map(|timed| timed.event);
            assert!(!matches!(
                event,
                Some(SocketEvent::Eof | SocketEvent::Reset)
            ));
        }
    }

    /// Returns the seconds until the host has stored a new photo. No video ever completes.
    async fn time_photo(&mut self, host: &Host) -> f64 {
        let photo = File::new(PHOTO_CHUNKS);
        let before = host.metrics().await;
        let started = Instant::now();
        let sent = Cell::new(0);
        let stored = async {
            // A scrape costs the host CPU time.
            while sent.get() < photo.list.size() as usize {
                sleep(Duration::from_millis(10)).await;
            }
            while host.metrics().await.since(&before, STORED_FILES) == 0.0 {
                sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::select! {
            () = self.upload(&photo, f64::INFINITY, &sent) => unreachable!("an upload has no end"),
            () = stored => started.elapsed().as_secs_f64(),
        }
    }

    /// Names `file` in a record, and then answers the host's requests over a link of `rate` bits
    /// per second, for ever. Counts the file's bytes in `sent`.
    async fn upload(&mut self, file: &File, rate: f64, sent: &Cell<usize>) {
        let id = file.list.id();
        let size = file.list.size();
        let version = self.tenant.write_file(&FileRef { id, size });
        let push = self.tenant.request(&[version]);
        self.socket.send_bytes(&push.frame).await.unwrap();

        let did = self.tenant.device.did();
        loop {
            let message = match self.socket.recv(TIMEOUT).await.map(|timed| timed.event) {
                Some(SocketEvent::Binary(message)) => message,
                None | Some(SocketEvent::Ping(_) | SocketEvent::Text(_)) => continue,
                Some(end) => panic!("the host ended an upload: {end:?}"),
            };
            let envelope = Envelope::parse(Frame::Binary(&message)).unwrap().unwrap();
            let Ok(Message::WantFile(want)) = Message::from_json(envelope.payload) else {
                continue;
            };

            let mut due = tokio::time::Instant::now();
            for part in want.selection.parts() {
                let bytes = match part {
                    Part::List => file.list.as_bytes(),
                    Part::Chunk(_) => &file.chunk,
                };
                for (offset, piece) in (0..)
                    .step_by(MAX_FILE_BYTES)
                    .zip(bytes.chunks(MAX_FILE_BYTES))
                {
                    let frame = write_sync(&did, |out| {
                        write_file_bytes(out, want.id, &id, part, offset, piece);
                    });
                    if rate.is_finite() {
                        due += Duration::from_secs_f64(frame.len() as f64 * 8.0 / rate);
                        tokio::time::sleep_until(due).await;
                    }
                    self.socket.send_bytes(&with_header(&frame)).await.unwrap();
                    sent.set(sent.get() + piece.len());
                }
            }
            let done = write_sync(&did, |out| write_file_done(out, want.id, &id, &[]));
            self.socket.send_binary(&done).await.unwrap();
        }
    }
}
