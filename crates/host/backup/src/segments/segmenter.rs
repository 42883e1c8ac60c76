//! Packs versions into segments (05 §16.3).

use minca_record::content_id::ContentId;
use minca_record::segment::SegmentWriter;
use minca_record::version::join;
use rows::StoredVersion;

/// The JSON encoding of a stored version, as it appears in a segment.
pub(crate) fn encode_version(version: &StoredVersion) -> Vec<u8> {
    let proof = version.proof.as_deref();
    let body = version.body.as_deref();
    join(&version.envelope, proof, body)
}

/// A finished segment, ready to upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PackedSegment {
    /// The encoded segment.
    pub(crate) bytes: Vec<u8>,
    /// The ids of the segment's versions, in order.
    pub(crate) versions: Vec<ContentId>,
}

/// Packs versions, in order, into segments of a maximum size. An oversized version gets its own
/// segment.
#[derive(Debug)]
pub(crate) struct Segmenter {
    max_bytes: usize,
    current: SegmentWriter,
    versions: Vec<ContentId>,
}

impl Segmenter {
    /// Creates a segmenter for segments of at most `max_bytes`.
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            current: SegmentWriter::new(),
            versions: Vec::new(),
        }
    }

    /// Adds a version. If it does not fit, returns the current segment and starts a new one.
    pub(crate) fn push(&mut self, version: &StoredVersion) -> Option<PackedSegment> {
        let json = encode_version(version);
        let new_len = self.current.len() + json.len() + b",".len();
        let full = if new_len > self.max_bytes {
            self.take()
        } else {
            None
        };
        self.current.push(&json);
        self.versions.push(version.id);
        full
    }

    /// Returns the last segment, or `None` if it is empty.
    pub(crate) fn finish(mut self) -> Option<PackedSegment> {
        self.take()
    }

    fn take(&mut self) -> Option<PackedSegment> {
        if self.current.is_empty() {
            return None;
        }
        Some(PackedSegment {
            bytes: std::mem::take(&mut self.current).finish(),
            versions: std::mem::take(&mut self.versions),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minca_record::segment::segment_versions;
    use proptest::prelude::*;

    fn version(number: u8, body: Option<usize>) -> StoredVersion {
        let id = ContentId::of(&[number]);
        StoredVersion {
            id,
            collection: "app.note".to_owned(),
            key: "k".to_owned(),
            envelope: format!("{{\"id\":\"{id}\",\"seq\":0}}").into_bytes(),
            proof: number.is_multiple_of(2).then(|| b"{\"sig\":1}".to_vec()),
            body: body.map(|length| format!("\"{}\"", "x".repeat(length)).into_bytes()),
        }
    }

    fn pack(max_bytes: usize, versions: &[StoredVersion]) -> Vec<PackedSegment> {
        let mut segmenter = Segmenter::new(max_bytes);
        let mut packed: Vec<_> = versions
            .iter()
            .filter_map(|version| segmenter.push(version))
            .collect();
        packed.extend(segmenter.finish());
        packed
    }

    #[test]
    fn empty_input_produces_no_segment() {
        assert!(pack(1_000, &[]).is_empty());
    }

    #[test]
    fn segment_contains_versions_in_wire_format() {
        let versions = [version(1, Some(3)), version(2, None)];
        let packed = pack(10_000, &versions);
        let one = versions[0].id;
        let two = versions[1].id;
        let expected = format!(
            "{{\"v\":9,\"versions\":[{{\"body\":\"xxx\",\"id\":\"{one}\",\"seq\":0}},{{\"proof\":{{\"sig\":1}},\"id\":\"{two}\",\"seq\":0}}]}}"
        );
        assert_eq!(packed.len(), 1);
        assert_eq!(
            String::from_utf8(packed[0].bytes.clone()).unwrap(),
            expected
        );
        assert_eq!(packed[0].versions, [one, two]);
    }

    #[test]
    fn oversized_version_gets_its_own_segment() {
        let versions = [
            version(1, Some(1)),
            version(2, Some(5_000)),
            version(3, Some(1)),
        ];
        let packed = pack(1_000, &versions);
        let packed_ids: Vec<_> = packed
            .iter()
            .map(|segment| segment.versions.clone())
            .collect();
        assert_eq!(packed_ids, versions.map(|version| vec![version.id]));
    }

    proptest! {
        #[test]
        fn packing_preserves_order_and_respects_the_size_limit(
            bodies in prop::collection::vec(prop::option::of(0..400usize), 0..40),
            max_bytes in 1..1_500usize,
        ) {
            let versions: Vec<_> = bodies.iter().zip(0..).map(|(body, number)| version(number, *body)).collect();
            let packed = pack(max_bytes, &versions);
            let packed_ids: Vec<_> = packed.iter().flat_map(|segment| segment.versions.clone()).collect();
            prop_assert_eq!(packed_ids, versions.iter().map(|version| version.id).collect::<Vec<_>>());
            for segment in &packed {
                prop_assert!(segment.bytes.len() <= max_bytes || segment.versions.len() == 1);
                let read = segment_versions(&segment.bytes);
                let ids: Vec<_> = read.iter().map(|value| value.as_object().unwrap().get("id").unwrap().as_str().unwrap().to_owned()).collect();
                prop_assert_eq!(ids, segment.versions.iter().map(ToString::to_string).collect::<Vec<_>>());
            }
            // Segments are full: the next one's first version would not have fit.
            for pair in packed.windows(2) {
                let first = versions.iter().find(|version| version.id == pair[1].versions[0]).unwrap();
                let alone = pack(usize::MAX, std::slice::from_ref(first)).remove(0).bytes.len();
                let json = alone - SegmentWriter::new().len();
                prop_assert!(pair[0].bytes.len() + b",".len() + json > max_bytes);
            }
        }
    }
}
