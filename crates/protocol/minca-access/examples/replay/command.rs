//! The arguments of `replay`, and its work on one case.

use std::io::Read;
use std::path::{Path, PathBuf};

use minca_access::case::{Case, CaseError, Difference, differences};
use minca_record::json::{self, Object, Value, compact, pretty};

/// Maximum size of a case in bytes, enough for about 100,000 events. Parsing needs a few times as
/// much memory.
const MAX_CASE_BYTES: u64 = 64 << 20;

/// Replay an access history test case and print the result
#[derive(Clone, Debug, clap::Parser)]
#[command(name = "replay")]
pub(crate) struct ReplayArgs {
    /// Test case such as those in tests/data/vectors/access/, or `-` for standard input
    #[arg(value_name = "CASE")]
    pub(crate) case: PathBuf,

    /// Print the JSON on one line
    #[arg(long)]
    pub(crate) compact: bool,

    /// Print only the differences from the case's `expect`, and fail if there are any. The
    /// informational fields `why`, `by` and `rests` are not compared
    #[arg(long, conflicts_with = "compact")]
    pub(crate) check: bool,
}

/// Why a case cannot be replayed, or does not produce its expected result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    /// The case cannot be read.
    #[error("cannot read the case: {0}")]
    Io(#[from] std::io::Error),
    /// Another error, with the name of the file that caused it.
    #[error("{file}: {cause}")]
    InFile {
        /// The file, or `-`.
        file: String,
        /// The cause.
        cause: Box<ReplayError>,
    },
    /// The case exceeds the size limit.
    #[error("the case exceeds {MAX_CASE_BYTES} bytes")]
    TooLong,
    /// The case is not valid JSON.
    #[error("the case is not valid JSON: {0}")]
    InvalidJson(#[from] json::JsonError),
    /// The JSON is not a valid case.
    #[error(transparent)]
    InvalidCase(#[from] CaseError),
    /// The case has no `expect` object to compare with.
    #[error("--check needs an `expect` object in the case")]
    NoExpectation,
    /// The result differs from the case's `expect`.
    #[error("{}", format_differences(.0))]
    Differs(Vec<Difference>),
}

fn format_differences(differences: &[Difference]) -> String {
    let places = match differences.len() {
        1 => "1 place".to_owned(),
        count => format!("{count} places"),
    };
    let mut text = format!("the result differs from the case's `expect` in {places}");
    for difference in differences {
        text.push_str(&format!("\n  {difference}"));
    }
    text
}

/// Reads and replays the case, and returns the text to print.
///
/// # Errors
/// [`ReplayError`]. With `--check`, [`ReplayError::Differs`] if the result is not the expected one.
pub(crate) fn run(args: &ReplayArgs) -> Result<String, ReplayError> {
    replay_file(args).map_err(|error| match error {
        // This multi-line message gives its own locations within the case.
        ReplayError::Differs(_) => error,
        error => ReplayError::InFile {
            file: args.case.display().to_string(),
            cause: Box::new(error),
        },
    })
}

fn replay_file(args: &ReplayArgs) -> Result<String, ReplayError> {
    let bytes = read(&args.case)?;
    if args.check {
        check(&bytes)?;
        return Ok(String::new());
    }
    let outcome = Value::from(replay(&bytes)?);
    Ok(if args.compact {
        compact(&outcome)
    } else {
        pretty(&outcome)
    })
}

/// Replays a case and returns the result in the format of its `expect` field.
///
/// # Errors
/// The bytes are not a valid case.
pub(crate) fn replay(bytes: &[u8]) -> Result<Object, ReplayError> {
    Ok(parse_case(bytes)?.outcome())
}

/// Replays a case and compares the result with its `expect` field.
///
/// # Errors
/// The bytes are not a valid case, `expect` is missing, or the result differs
/// ([`ReplayError::Differs`]).
pub(crate) fn check(bytes: &[u8]) -> Result<(), ReplayError> {
    let case = parse_case(bytes)?;
    let expected = case.expect.as_ref().ok_or(ReplayError::NoExpectation)?;
    let differences = differences(expected, &case.outcome());
    if differences.is_empty() {
        Ok(())
    } else {
        Err(ReplayError::Differs(differences))
    }
}

fn parse_case(bytes: &[u8]) -> Result<Case, ReplayError> {
    Ok(Case::from_json(json::from_slice(
        bytes,
        json::MAX_MESSAGE_DEPTH,
    )?)?)
}

fn read(path: &Path) -> Result<Vec<u8>, ReplayError> {
    if path.as_os_str() == "-" {
        return read_all(std::io::stdin().lock());
    }
    read_all(std::fs::File::open(path)?)
}

fn read_all(reader: impl Read) -> Result<Vec<u8>, ReplayError> {
    let mut bytes = Vec::new();
    reader.take(MAX_CASE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_CASE_BYTES {
        Err(ReplayError::TooLong)
    } else {
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    #[ignore = "slow: ./test core"]
    fn reading_stops_at_the_size_limit() {
        let endless = std::io::repeat(b' ');
        assert_matches!(read_all(endless), Err(ReplayError::TooLong));
        let longest = std::io::repeat(b' ').take(MAX_CASE_BYTES);
        assert_eq!(read_all(longest).unwrap().len() as u64, MAX_CASE_BYTES);
    }
}
