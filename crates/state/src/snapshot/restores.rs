//! The encoding of a shard's restores and its journal, which `docs/internals/format/state.md` specifies.

use duramen_types::{
    CursorName, DecodeError, FencingToken, Offset, Reader, RestoreSpec, StreamConfig, StreamId, StreamName,
    TenantName, Writer,
};

use super::{decode_sorted, name, time};
use crate::{Change, Event, Restore, ShardState};

/// Lower bounds for the encoded sizes of a job and an event.
const MIN_JOB_LEN: usize = 100;
const MIN_EVENT_LEN: usize = 39;

pub(super) fn encode(state: &ShardState, out: &mut Writer) {
    out.count(state.restores.jobs.len());
    for (copy, job) in &state.restores.jobs {
        encode_job(job, out.u64(copy.get()));
    }
    out.count(state.restores.successors.len());
    for (old, new) in &state.restores.successors {
        out.u64(old.get()).u64(new.get());
    }
    for time in [state.journal.opened, state.journal.evicted] {
        out.option(time.as_ref(), |out, time| {
            out.u64(time.as_micros());
        });
    }
    out.count(state.journal.events.len());
    state.journal.events.iter().for_each(|event| encode_event(event, out));
}

/// Adds the restores and the journal to a state whose streams are decoded already.
pub(super) fn decode(reader: &mut Reader<'_>, state: &mut ShardState) -> Result<(), DecodeError> {
    let id = |reader: &mut Reader<'_>| reader.u64().map(StreamId::new);
    for (copy, job) in decode_sorted(reader, MIN_JOB_LEN, |reader| Ok((id(reader)?, decode_job(reader)?)))? {
        if state.stream(copy).is_none_or(|stream| stream.name != job.spec.name.restoring()) {
            return reader.invalid(format!("the restore of stream {} has no copy", job.spec.name));
        }
        state.restores.insert(copy, job);
    }
    state.restores.successors =
        decode_sorted(reader, 16, |reader| Ok((id(reader)?, id(reader)?)))?.into_iter().collect();
    state.journal.opened = reader.option(time)?;
    state.journal.evicted = reader.option(time)?;
    let events =
        decode_sorted(reader, MIN_EVENT_LEN, |reader| decode_event(reader).map(|event| (event.time, event)))?;
    state.journal.events = events.into_iter().map(|(_, event)| event).collect();
    Ok(())
}

fn encode_job(job: &Restore, out: &mut Writer) {
    job.spec.encode(out);
    out.u64(job.started.as_micros()).u64(job.live_first.get()).u64(job.live_tail.get());
    out.count(job.cursors.len());
    for (cursor, offset) in &job.cursors {
        out.short_bytes(cursor.as_str().as_bytes()).u64(offset.get());
    }
    for text in [job.error.as_deref(), job.new_token.as_ref().map(FencingToken::as_str)] {
        out.option(text.as_ref(), |out, text| {
            out.short_bytes(text.as_bytes());
        });
    }
}

fn decode_job(reader: &mut Reader<'_>) -> Result<Restore, DecodeError> {
    Ok(Restore {
        spec: RestoreSpec::decode(reader)?,
        started: time(reader)?,
        live_first: offset(reader)?,
        live_tail: offset(reader)?,
        cursors: decode_sorted(reader, 11, |reader| Ok((name(reader, CursorName::parse)?, offset(reader)?)))?
            .into_iter()
            .collect(),
        error: reader.option(|reader| Ok(reader.short_text()?.to_owned()))?,
        new_token: reader.option(|reader| name(reader, FencingToken::parse))?,
    })
}

fn encode_event(event: &Event, out: &mut Writer) {
    out.u64(event.time.as_micros()).u64(event.stream.get());
    out.short_bytes(event.tenant.as_str().as_bytes()).short_bytes(event.name.as_str().as_bytes());
    out.u64(event.first.get()).u64(event.tail.get());
    match &event.change {
        Change::Created(config) => config.encode(out.u8(1)),
        Change::Configured(config) => config.encode(out.u8(2)),
        Change::Trimmed { since, from } => {
            out.u8(3).u64(since.as_micros()).u64(from.get());
        }
        Change::Deleted => {
            out.u8(4);
        }
        Change::Restored(job) => encode_job(job, out.u8(5)),
        Change::RestoreCancelled(job) => encode_job(job, out.u8(6)),
    }
}

fn decode_event(reader: &mut Reader<'_>) -> Result<Event, DecodeError> {
    Ok(Event {
        time: time(reader)?,
        stream: StreamId::new(reader.u64()?),
        tenant: name(reader, TenantName::parse)?,
        name: name(reader, StreamName::parse)?,
        first: offset(reader)?,
        tail: offset(reader)?,
        change: match reader.u8()? {
            1 => Change::Created(StreamConfig::decode(reader)?),
            2 => Change::Configured(StreamConfig::decode(reader)?),
            3 => Change::Trimmed { since: time(reader)?, from: offset(reader)? },
            4 => Change::Deleted,
            5 => Change::Restored(Box::new(decode_job(reader)?)),
            6 => Change::RestoreCancelled(Box::new(decode_job(reader)?)),
            other => return reader.invalid(format!("unknown stream event {other}")),
        },
    })
}

fn offset(reader: &mut Reader<'_>) -> Result<Offset, DecodeError> {
    reader.u64().map(Offset::new)
}
