use super::*;

const BASE: Offset = Offset::new(10);

fn sparse(offsets: &[u64], compression: Codec) -> Result<Batch, Error> {
    let mut builder = BatchBuilder::new(Limits::default());
    for (offset, record) in offsets.iter().zip(&sample(Codec::None).records(BASE)?) {
        let mut record = record?;
        record.offset = Offset::new(*offset);
        builder.push_sparse(BASE, &record)?;
    }
    Batch::from_trusted(builder.finish(Options { compression, ..Options::default() })?.into_bytes())
}

#[test]
fn records_keep_their_offsets_and_content() {
    for codec in CODECS {
        let batch = sparse(&[12, 13, 500], codec).unwrap();
        let offsets =
            Vec::from_iter(batch.records(BASE).unwrap().iter().map(|record| record.unwrap().offset.get()));
        assert_eq!((offsets, batch.span()), (vec![12, 13, 500], 491));
        assert_eq!(read_all(&batch).unwrap(), sample_records());
    }
}

#[test]
fn offsets_must_ascend_within_the_largest_span() {
    for offsets in [[9, 11], [11, 11], [12, 11], [11, 9 + (1 << 31)]] {
        assert!(sparse(&offsets, Codec::None).is_err(), "{offsets:?}");
    }
    assert_eq!(sparse(&[8 + (1 << 31)], Codec::None).unwrap().span(), Batch::gap(NonZeroU64::MAX).span());
}

#[test]
fn client_cannot_append_gaps() {
    assert!(matches!(check(sparse(&[12], Codec::None).unwrap().into_bytes()), Err(Error::Count { .. })));
    assert!(matches!(check(Batch::gap(NonZeroU64::MIN).into_bytes()), Err(Error::Empty)));
}

#[test]
fn limit_counts_records_instead_of_offsets() {
    let batch = sparse(&[12, 13, 500], Codec::None).unwrap();
    for (from, until, limit, next, count) in
        [(10, 999, 9, 501, 3), (10, 999, 2, 14, 2), (14, 999, 1, 501, 1), (14, 500, 1, 500, 0)]
    {
        assert_eq!(
            batch.select(BASE, Offset::new(from)..Offset::new(until), limit).unwrap(),
            (Offset::new(next), count)
        );
    }
}
