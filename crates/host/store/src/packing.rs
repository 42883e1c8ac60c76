//! The compact form in which envelopes, notes, bodies and record keys are stored.
//!
//! Packing is lossless for any input, including invalid JSON, because it works on bytes and parses
//! nothing. It replaces three things with opcodes: common JSON fragments, strings that other
//! columns of the row store, and runs of base32 or base64url characters. The opcodes are bytes that
//! canonical JSON never contains, such as control characters, and unpacking copies every other byte
//! unchanged. Unpacking canonical JSON that was never packed therefore returns that same JSON.
//!
//! **This is a storage format.** The constant tables in this module must not change, and new
//! opcodes need a migration.

use std::ops::Range;

/// The escape opcode. The byte that follows it is a literal, even if that byte has the value of an
/// opcode.
const ESCAPE: u8 = 0;
/// The opcode that repeats a run of characters from earlier in the same text. The next byte is the
/// index of that run among the text's repeatable runs.
const REPEAT: u8 = 1;
/// The opcodes that introduce a sequence of characters (a run) from one of the [`ALPHABETS`]. Each
/// opcode is followed by the run's length in characters (LEB128), and by the characters' bits.
const RUNS: Range<u8> = 2..5;
/// The opcodes that each stand for one entry of the [`Context`].
const CONTEXT: Range<u8> = 5..10;
/// The opcodes that stand for the first 22 entries of [`FRAGMENTS`]. The remaining fragments use
/// the bytes from 0xF5 up, which never occur in UTF-8.
const LOW_FRAGMENTS: Range<u8> = 10..32;
const FIRST_HIGH_FRAGMENT: u8 = 0xf5;

/// Common pieces of JSON that are each packed into one byte. If one fragment is a prefix of
/// another, the longer one comes first.
const FRAGMENTS: [&[u8]; 33] = [
    b"{\"author\":\"",
    b"\",\"bodyHash\":\"",
    b"\",\"collection\":\"",
    b"\",\"createdAt\":\"",
    b"\",\"deleted\":true,\"genesis\":\"",
    b"\",\"genesis\":\"",
    b"\",\"id\":\"",
    b"\",\"key\":\"",
    b"\",\"log\":{\"n\":",
    b",\"prev\":\"",
    b"\"},\"prev\":\"",
    b"\"},\"seen\":[\"",
    b"\",\"seen\":[\"",
    b",\"retain\":true",
    b",\"seen\":[\"",
    b"\"],\"seq\":",
    b",\"signature\":\"",
    b"\",\"space\":\"",
    b"\",\"tags\":[\"",
    b",\"links\":[",
    b"{\"keyId\":\"",
    b"\",\"sealed\":\"",
    b"{\"payload\":{\"aud\":\"did:key:",
    b"\",\"cmd\":\"/\",\"exp\":",
    b",\"iss\":\"did:key:",
    b"\",\"nbf\":",
    b",\"nonce\":\"",
    b"\",\"pol\":[],\"sub\":\"did:key:",
    b"\"},\"sig\":\"",
    b"\",\"type\":\"minca/ucan/dlg@1\"}",
    b"did:key:",
    b"\",\"",
    b"\"}",
];

/// A text over this length is compressed only if it is ciphertext. Compressing any other long text
/// takes up to twenty times as long per byte as compressing ciphertext, and saves little space.
const MAX_SEARCHED_BYTES: usize = 16 << 10;
/// A text counts as ciphertext if at most this many of its bytes are not base64url characters.
const MAX_CIPHERTEXT_PUNCTUATION: usize = 64;

/// The fewest consecutive characters from one alphabet that are packed into bits. Packing a shorter
/// sequence would save nothing.
const MIN_RUN: usize = 10;
/// The most character sequences per text that the [`REPEAT`] opcode can refer back to. The limit
/// bounds the search for an earlier, equal sequence.
const MAX_REPEATABLE: usize = 16;
/// The length of the longest character sequence that the `REPEAT` opcode can refer back to. Without
/// the limit, each two-byte `REPEAT` in corrupt input could unpack to an arbitrarily long sequence.
const MAX_REPEATED_LENGTH: usize = 64;

/// The alphabets whose characters are packed into 4, 5 or 6 bits each, in the order of their
/// opcodes in [`RUNS`]. The first covers times and numbers, the second is base32, and the third is
/// base64url, which also covers base58.
static ALPHABETS: [Alphabet; 3] = [
    Alphabet::new(b"0123456789-:.TZ+"),
    Alphabet::new(b"abcdefghijklmnopqrstuvwxyz234567"),
    Alphabet::new(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"),
];
const BASE32: usize = 1;
const BASE64: usize = 2;

/// The first byte of a packed record key of the form
/// `<26 base32 characters>.<26 base32 characters>`, which is the form that clients generate. Such a
/// packed key sorts after every other key.
const GENERATED_KEY: u8 = 0xff;
const KEY_HALF: usize = 26;

/// Strings that a version's row stores elsewhere, so that the packed text can refer to each with
/// one byte. A text must be unpacked with the same strings that it was packed with.
#[derive(Clone, Copy, Default)]
pub(crate) struct Context<'a>([&'a [u8]; 5]);

impl<'a> Context<'a> {
    /// Returns the strings that a packed envelope can refer to. They include the note's audience
    /// (the key that the note delegates to), because that key is normally the envelope's author.
    pub(crate) fn of_envelope(
        id: &'a str,
        space: &'a str,
        collection: &'a str,
        key: &'a str,
        note: Option<&'a [u8]>,
    ) -> Context<'a> {
        let audience = note.and_then(|note| note.strip_prefix(b"{\"payload\":{\"aud\":\""));
        let audience = audience.and_then(|rest| rest.split(|byte| *byte == b'"').next());
        let [id, space, collection, key] = [id, space, collection, key].map(str::as_bytes);
        Context([id, space, collection, key, audience.unwrap_or_default()])
    }
}

/// Packs `text`, in time proportional to its length. Compression is skipped if the text is long and
/// not ciphertext, or if [`unpack`] would not reproduce the text from its compressed form. The
/// result is then the original text, with an escape before each byte that has the value of an
/// opcode.
pub(crate) fn pack(text: &[u8], context: Context<'_>) -> Vec<u8> {
    let mut punctuation = text
        .iter()
        .filter(|byte| !ALPHABETS[BASE64].contains(**byte));
    if text.len() <= MAX_SEARCHED_BYTES || punctuation.nth(MAX_CIPHERTEXT_PUNCTUATION).is_none() {
        let packed = pack_unchecked(text, context);
        if unpack(&packed, context) == text {
            return packed;
        }
    }
    if !text.iter().any(|byte| is_opcode(*byte)) {
        return text.to_vec();
    }
    let mut raw = Vec::with_capacity(text.len());
    text.iter().for_each(|byte| push_literal(&mut raw, *byte));
    raw
}

/// Packs `text` without checking that [`unpack`] reproduces it. Tests of the round trip call this
/// function directly.
pub(crate) fn pack_unchecked(text: &[u8], context: Context<'_>) -> Vec<u8> {
    let mut packed = Vec::with_capacity(text.len());
    let mut runs: Vec<&[u8]> = Vec::new();
    let mut rest = text;
    let mut starts_string = false;
    while let Some(&first) = rest.first() {
        let is_at_start = |known: &&[u8]| known.first() == Some(&first) && rest.starts_with(known);
        let mut entries = CONTEXT.zip(context.0).filter(|_| starts_string);
        let entry = entries.find(|(_, known)| is_at_start(known));
        let length = if let Some((opcode, known)) = entry.or_else(|| fragment_at_start(rest)) {
            packed.push(opcode);
            known.len()
        } else {
            let (opcode, alphabet, run) = best_run(rest);
            if run.len() < MIN_RUN {
                push_literal(&mut packed, first);
                packed.extend(run.iter().skip(1));
            } else if let Some((number, _)) = (0..).zip(&runs).find(|(_, earlier)| **earlier == run)
            {
                packed.extend([REPEAT, number]);
            } else {
                packed.push(opcode);
                push_length(&mut packed, run.len());
                alphabet.pack(run, &mut packed);
                runs.extend(is_repeatable(runs.len(), run.len()).then_some(run));
            }
            run.len().max(1)
        };
        starts_string = rest[length - 1] == b'"';
        rest = &rest[length..];
    }
    packed
}

/// The inverse of [`pack`]. Malformed input is returned unchanged and causes no error, because the
/// checksums in `version_codec` are responsible for detecting damage.
pub(crate) fn unpack(packed: &[u8], context: Context<'_>) -> Vec<u8> {
    try_unpack(packed, context).unwrap_or_else(|| packed.to_vec())
}

fn try_unpack(mut rest: &[u8], context: Context<'_>) -> Option<Vec<u8>> {
    // Room for an envelope's names and ids too, so that the text rarely moves.
    let shared: usize = context.0.iter().map(|value| value.len()).sum();
    let mut text = Vec::with_capacity(rest.len() + rest.len() / 3 + shared + 600);
    let mut runs: Vec<Range<usize>> = Vec::new();
    while let Some(&byte) = rest.split_off_first() {
        if !is_opcode(byte) {
            text.push(byte);
        } else if byte == ESCAPE {
            text.push(*rest.split_off_first()?);
        } else if byte == REPEAT {
            let run = runs.get(usize::from(*rest.split_off_first()?))?;
            text.extend_from_within(run.clone());
        } else if RUNS.contains(&byte) {
            let start = text.len();
            let length = read_length(&mut rest)?;
            ALPHABETS[usize::from(byte - RUNS.start)].unpack(&mut rest, length, &mut text)?;
            runs.extend(is_repeatable(runs.len(), length).then_some(start..text.len()));
        } else if CONTEXT.contains(&byte) {
            text.extend(context.0[usize::from(byte - CONTEXT.start)]);
        } else {
            text.extend(FRAGMENTS[fragment_opcodes().position(|opcode| opcode == byte)?]);
        }
    }
    Some(text)
}

/// Packs a record key. Different keys have different packed forms. Only a key of the form that
/// clients generate is changed, and any other key stays UTF-8.
pub(crate) fn pack_key(key: &str) -> Vec<u8> {
    let alphabet = &ALPHABETS[BASE32];
    let is_half =
        |half: &str| half.len() == KEY_HALF && alphabet.run(half.as_bytes()).len() == KEY_HALF;
    match key.split_once('.') {
        Some((owner, name)) if is_half(owner) && is_half(name) => {
            let mut packed = vec![GENERATED_KEY];
            alphabet.pack([owner, name].concat().as_bytes(), &mut packed);
            packed
        }
        _ => key.into(),
    }
}

/// The inverse of [`pack_key`].
pub(crate) fn unpack_key(packed: &[u8]) -> String {
    let mut text = Vec::with_capacity(2 * KEY_HALF + 1);
    if let [GENERATED_KEY, bits @ ..] = packed
        && ALPHABETS[BASE32]
            .unpack(&mut &*bits, 2 * KEY_HALF, &mut text)
            .is_some()
    {
        text.insert(KEY_HALF, b'.');
    } else {
        text.extend(packed);
    }
    String::from_utf8_lossy(&text).into_owned()
}

/// The first fragment with which `text` starts, and its opcode.
fn fragment_at_start(text: &[u8]) -> Option<(u8, &'static [u8])> {
    // Every entry of `FRAGMENTS` starts with one of these two-byte prefixes, so a text that starts
    // differently cannot match and needs no search.
    let ([b'{' | b',', b'"', ..] | [b'"', b',' | b'}' | b']', ..] | [b'd', b'i', ..]) = text else {
        return None;
    };
    fragment_opcodes()
        .zip(FRAGMENTS)
        .find(|(_, known)| text.starts_with(known))
}

fn fragment_opcodes() -> impl Iterator<Item = u8> {
    LOW_FRAGMENTS.chain(FIRST_HIGH_FRAGMENT..=u8::MAX)
}

fn is_opcode(byte: u8) -> bool {
    !(LOW_FRAGMENTS.end..FIRST_HIGH_FRAGMENT).contains(&byte)
}

fn is_repeatable(earlier_runs: usize, length: usize) -> bool {
    earlier_runs < MAX_REPEATABLE && length <= MAX_REPEATED_LENGTH
}

fn push_literal(packed: &mut Vec<u8>, byte: u8) {
    packed.extend(is_opcode(byte).then_some(ESCAPE));
    packed.push(byte);
}

/// Returns the longest prefix of `text` whose characters all belong to one alphabet, with that
/// alphabet and its opcode. If several alphabets give the same prefix, the smallest alphabet wins.
fn best_run(text: &[u8]) -> (u8, &'static Alphabet, &[u8]) {
    let runs = RUNS
        .zip(&ALPHABETS)
        .map(|(opcode, alphabet)| (opcode, alphabet, alphabet.run(text)));
    let none = (RUNS.start, &ALPHABETS[0], &text[..0]);
    runs.fold(none, |best, next| {
        if next.2.len() > best.2.len() {
            next
        } else {
            best
        }
    })
}

fn push_length(packed: &mut Vec<u8>, mut length: usize) {
    while length >= 0x80 {
        packed.push(length.to_le_bytes()[0] | 0x80);
        length >>= 7;
    }
    packed.push(length.to_le_bytes()[0]);
}

fn read_length(rest: &mut &[u8]) -> Option<usize> {
    let mut length = 0;
    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(length);
        }
    }
    None
}

/// A set of 16, 32 or 64 characters, which packs each character into 4, 5 or 6 bits. A base64
/// decoder rejects some lengths and some final characters, but an `Alphabet` packs any sequence of
/// its characters.
struct Alphabet {
    characters: &'static [u8],
    /// For each byte value, its index in `characters`, or `u8::MAX` if the byte is not in the
    /// alphabet.
    values: [u8; 256],
    bits: usize,
}

impl Alphabet {
    const fn new(characters: &'static [u8]) -> Alphabet {
        let mut values = [u8::MAX; 256];
        let mut value = 0;
        while (value as usize) < characters.len() {
            values[characters[value as usize] as usize] = value;
            value += 1;
        }
        let bits = characters.len().ilog2() as usize;
        Alphabet {
            characters,
            values,
            bits,
        }
    }

    fn contains(&self, byte: u8) -> bool {
        self.values[usize::from(byte)] != u8::MAX
    }

    /// The longest prefix of `text` in this alphabet.
    fn run<'a>(&self, text: &'a [u8]) -> &'a [u8] {
        let end = text.iter().position(|byte| !self.contains(*byte));
        &text[..end.unwrap_or(text.len())]
    }

    /// Appends the packed form of `run`. Each group of eight characters fills `bits` bytes,
    /// starting at the lowest bit.
    fn pack(&self, run: &[u8], packed: &mut Vec<u8>) {
        for chunk in run.chunks(8) {
            let word = chunk.iter().rfold(0, |word, byte| {
                word << self.bits | u64::from(self.values[usize::from(*byte)])
            });
            packed.extend_from_slice(&word.to_le_bytes()[..(chunk.len() * self.bits).div_ceil(8)]);
        }
    }

    fn unpack(&self, rest: &mut &[u8], length: usize, text: &mut Vec<u8>) -> Option<()> {
        let bytes = rest.split_off(..(length * self.bits).div_ceil(8))?;
        let end = text.len() + length;
        match self.bits {
            4 => self.unpack_words::<4>(bytes, text),
            5 => self.unpack_words::<5>(bytes, text),
            _ => self.unpack_words::<6>(bytes, text),
        }
        text.truncate(end);
        Some(())
    }

    /// Unpacks `bytes` and appends the characters to `text`: eight characters for every `BITS`
    /// bytes. `BITS` is a constant so that the compiler can unroll the loop.
    fn unpack_words<const BITS: usize>(&self, bytes: &[u8], text: &mut Vec<u8>) {
        let (chunks, rest) = bytes.as_chunks::<BITS>();
        let mut last = [0; BITS];
        last[..rest.len()].copy_from_slice(rest);
        let characters = &self.characters[..1 << BITS];
        let mask = (1 << BITS) - 1;
        text.reserve((chunks.len() + 1) * 8);
        for chunk in chunks.iter().chain([&last]) {
            let mut word = [0; 8];
            word[..BITS].copy_from_slice(chunk);
            let word = u64::from_le_bytes(word);
            let mut unpacked = [0; 8];
            for (nth, character) in unpacked.iter_mut().enumerate() {
                let value = usize::from((word >> (nth * BITS)).to_le_bytes()[0]) & mask;
                *character = characters[value];
            }
            text.extend_from_slice(&unpacked);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: &str = "bplbebyv3smvjn6jg6njzyxc6e6cpnti4n62cip4k4efs26bz6gaa";
    const SPACE: &str = "b4zupnyxqwkqk3salvmii6ythk2cl3q567aqto7guhkajzzm3yk4a";
    const KEY: &str = "plkkylckxrnfhqjsqo52jqfjt4.dmfhha4x5kbmqjinlsd64wvezm";
    const NOTE: &[u8] = br#"{"payload":{"aud":"did:key:zDnaeRUFAu6wXt7mmu85jYR9uq6dB6xRQxNBZxrve1q7KDGgD","cmd":"/","exp":1798403712,"iss":"did:key:zDnaewpbNJQtAJ8yx54JjoNj11EhwFxExM1tLLTgYhFCfK76L","nbf":1798399812,"nonce":"YMHHqv45O4722ic-","pol":[],"sub":"did:key:zDnaewpbNJQtAJ8yx54JjoNj11EhwFxExM1tLLTgYhFCfK76L"},"sig":"OQp82un5iDvyTWw16HyEH1SxxS0M_KpbpEZ-7cNhEdAtzOdoC80Il09bywLOgkJTEWOCsEIjO5wcnehE-MyfRw","type":"minca/ucan/dlg@1"}"#;
    const ENVELOPE: &[u8] = br#"{"author":"did:key:zDnaeRUFAu6wXt7mmu85jYR9uq6dB6xRQxNBZxrve1q7KDGgD","bodyHash":"bnqnly7sz72luvwrzswopqkzsw2n2zkczn5cjf7ssbvczesuurqma","collection":"app.note","createdAt":"2026-12-27T19:35:12.155Z","id":"bplbebyv3smvjn6jg6njzyxc6e6cpnti4n62cip4k4efs26bz6gaa","key":"plkkylckxrnfhqjsqo52jqfjt4.dmfhha4x5kbmqjinlsd64wvezm","log":{"n":0},"seen":["b4zupnyxqwkqk3salvmii6ythk2cl3q567aqto7guhkajzzm3yk4a"],"seq":0,"signature":"_kE9IKasdmSdq2UsF4jeGiEjRDCChkNmCG4H5zU_nnurGL1G7EPCNQdd92IiC-pdrcQXc-fbTdENa5vB_inmqQ","space":"b4zupnyxqwkqk3salvmii6ythk2cl3q567aqto7guhkajzzm3yk4a"}"#;

    fn context() -> Context<'static> {
        Context::of_envelope(ID, SPACE, "app.note", KEY, Some(NOTE))
    }

    #[test]
    fn the_format_is_stable() {
        let packed = [
            pack(ENVELOPE, context()),
            pack(NOTE, Context::default()),
            pack_key(KEY),
        ];
        assert_eq!(packed.each_ref().map(Vec::len), [138, 183, 34]);
        let digest = minca_record::content_id::ContentId::of(&packed.concat());
        assert_eq!(
            digest.to_string(),
            "bfyt5iejz4ni32ulkmikksreopw37wjcc53prurjbsghwpcnrfc4a"
        );
    }

    #[test]
    fn json_unpacks_to_itself() {
        for text in [ENVELOPE, NOTE, "\"ü€😀\"".as_bytes()] {
            assert_eq!(unpack(text, context()), text);
        }
    }

    #[test]
    fn every_fragment_is_found() {
        for fragment in FRAGMENTS {
            assert_eq!(pack(fragment, Context::default()).len(), 1);
        }
    }

    #[test]
    fn a_long_text_is_searched_only_if_it_is_ciphertext() {
        let body = |text: &str| format!(r#"{{"keyId":"a","sealed":"{}"}}"#, text.repeat(1 << 16));
        for hostile in [",", r#"",""#, "did:key:"].map(body) {
            assert_eq!(pack(hostile.as_bytes(), context()), hostile.as_bytes());
        }
        let ciphertext = body("aB3-");
        assert!(pack(ciphertext.as_bytes(), context()).len() < ciphertext.len() * 76 / 100);
    }

    /// Mixes arbitrary bytes with everything that packing replaces.
    fn text() -> impl Strategy<Value = Vec<u8>> {
        let known = [&FRAGMENTS[..], &context().0, &[ENVELOPE, NOTE, b"\""]].concat();
        let piece = prop_oneof![
            prop::collection::vec(any::<u8>(), 0..4),
            prop::sample::select(known).prop_map(Vec::from),
            "[0-9:.TZ+-]{0,30}|[a-z2-7]{0,70}|[A-Za-z0-9_-]{0,300}".prop_map(Vec::from),
        ];
        prop::collection::vec(piece, 0..40).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #[test]
        fn any_text_round_trips_without_the_fallback(text in text()) {
            prop_assert_eq!(try_unpack(&pack_unchecked(&text, context()), context()), Some(text.clone()));
            unpack(&text, context());
        }

        #[test]
        fn any_key_round_trips(key in "[a-z2-8]{25,27}\\.[a-z2-7]{26}|.{0,60}") {
            prop_assert_eq!(unpack_key(&pack_key(&key)), key);
        }
    }
}
