//! A temporary file that is being filled, possibly on a mirror that may stop answering.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use super::probe;
use super::watchdog::{self, PATIENCE, Pulse};

/// The start of a longer file is synced separately, to measure the drive's speed.
const SAMPLE_BYTES: usize = 256 << 10;

/// The speed that is assumed before that measurement, 64 kbit/s.
const MIN_BYTES_PER_SECOND: f64 = 8000.0;

/// A drive may be this many times slower than it was for the sample.
const SLOWDOWN: f64 = 4.0;

/// An open file. A mirror's file is used and closed only in [watched](watchdog) steps.
pub(super) struct NewFile<'a> {
    /// `None` once a step has taken the file for good.
    file: Option<File>,
    /// The marker of the mirror, if the file is on one.
    marker: Option<&'a Path>,
    length: usize,
    sample_time: Option<Duration>,
}

impl<'a> NewFile<'a> {
    pub(super) fn new(file: File, marker: Option<&'a Path>) -> NewFile<'a> {
        NewFile {
            file: Some(file),
            marker,
            length: 0,
            sample_time: None,
        }
    }

    /// Passes the file to `step`. Fails if an earlier step was abandoned.
    pub(super) fn take<T: Send + 'static>(
        &mut self,
        step: impl FnOnce(File, &Pulse) -> T + Send + 'static,
    ) -> io::Result<T> {
        let file = self.file.take().ok_or_else(probe::silence)?;
        match self.marker {
            Some(marker) => watchdog::run_with(marker, self.patience(), |pulse| step(file, pulse)),
            None => Ok(step(file, &Pulse::default())),
        }
    }

    fn lend(
        &mut self,
        step: impl FnOnce(&File) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (result, file) = self.take(|file, _| (step(&file), file))?;
        self.file = Some(file);
        result
    }

    /// A call may have to send everything that was written so far. That shows no progress, and on a
    /// slow link it also holds up the probes.
    fn patience(&self) -> Duration {
        let length = self.length as f64;
        let transfer = match self.sample_time {
            Some(time) => time.mul_f64(SLOWDOWN * length / SAMPLE_BYTES as f64),
            None => Duration::from_secs_f64(length / MIN_BYTES_PER_SECOND),
        };
        PATIENCE + transfer
    }
}

impl Write for NewFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let (Some(file), None) = (&mut self.file, self.marker) {
            return file.write(bytes);
        }

        if self.length >= SAMPLE_BYTES && self.sample_time.is_none() {
            let started_at = Instant::now();
            self.lend(|file| durable_fs::sync_contents(file))?;
            self.sample_time = Some(started_at.elapsed());
        }

        let piece = bytes[..bytes.len().min(SAMPLE_BYTES)].to_vec();
        let length = piece.len();
        self.length += length;
        self.lend(move |mut file| file.write_all(&piece))?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patience_covers_the_transfer_of_a_large_file_to_a_slow_drive() {
        let mut file = NewFile::new(tempfile::tempfile().unwrap(), Some(Path::new("/marker")));
        file.write_all(&vec![0; 64 * SAMPLE_BYTES]).unwrap();
        assert!(file.sample_time.is_some());

        let slow_sample = Duration::from_secs(30);
        file.sample_time = Some(slow_sample);
        assert!(file.patience() > 64 * slow_sample);
        file.sample_time = Some(Duration::from_millis(10));
        assert!(file.patience() < 2 * PATIENCE);
    }
}
