// The fields that the console uses of docs/reference/openapi.json and docs/reference/admin-api.md. Times are in microseconds since 1970.

export type Settings = Record<string, string | number | null>;
export interface Stream {
  name: string;
  id: number;
  shard: number;
  first_readable: number;
  tail: number;
  appended_bytes: number;
  cursors: number;
  created: number;
  last_append: number;
  effective_config: Settings;
}
export interface StreamList {
  streams: Stream[];
  next_page: string | null;
}
export interface Topic {
  settings: Settings;
  streams: [Stream, ...Stream[]];
}
export interface Cursor {
  cursor: string;
  offset: number;
  committed: number;
  lag_records: number;
  lag_seconds: number;
}

export interface Group {
  name: string;
  state: string;
  protocol_type: string;
  member_count: number;
  topics: string[];
  lag_records: number | null;
  uncommitted_partitions: number;
  trimmed_records: number;
  consumed_records: number | null;
}
export interface GroupList {
  groups: Group[];
  next_page: string | null;
}
export interface GroupMember {
  id: string;
  instance_id: string | null;
  client_id: string;
  host: string;
  assignment: Record<string, number[]>;
}
export interface PartitionOffset {
  topic: string;
  partition: number;
  offset: number | null;
  committed: number | null;
  tail: number;
  lag_records: number | null;
  member: string | null;
}
export interface GroupDescription {
  group: Group;
  assignor: string;
  members: GroupMember[];
  partitions: PartitionOffset[];
}
export interface GroupReset {
  partitions: { topic: string; partition: number; before: number | null; after: number }[];
  replayed_records: number;
  skipped_records: number;
  member_count: number;
  warnings: string[];
  undo_as_of: number | null;
}

export type Bytes = string | { base64: string } | null;
export interface LogRecord {
  offset: number;
  time: number;
  timestamp: number;
  key: Bytes;
  value: Bytes;
  headers: { name: string; value: Bytes }[];
  decoded_key?: Decoded;
  decoded_value?: Decoded;
}
export interface Decoded {
  format: string | null;
  schema_id: number | null;
  json: string | null;
  error: string | null;
}
export interface FoundRecord extends LogRecord {
  partition: number;
  restored: boolean;
}
export interface SearchPage {
  records: FoundRecord[];
  next_page: string | null;
  searched_records: number;
  total_records: number;
  incomplete: string | null;
  held_records: number;
}
export interface RecordPage {
  records: LogRecord[];
  next_offset: number;
  tail: number;
}

export interface Mirror {
  name: string;
  state: string;
  sync_point: number | null;
  recovery_point: number | null;
  waiting_for: string | null;
  topics: string[];
  behind: { topic: string; state: string; since: number; sync_point: number | null; reason: string }[];
  acls: number | null;
  acl_error: string | null;
  pending: { topic: string; kind: string; since: number; detail: string }[];
  skipped: Record<string, string>;
  lost_offsets: number;
}

export interface Transaction {
  transactional_id: string;
  state: string;
  timeout_ms: number;
  started: number | null;
  partitions: { topic: string; held_records: number }[];
  groups: string[];
}

export interface StreamEvent {
  id: number;
  restore: Restore | null;
  stream: string;
  kind: string;
  time: number;
  just_before: number;
  first_readable: number;
  tail: number;
  trimmed_from: number | null;
}
export interface EventList {
  events: StreamEvent[];
  next_page: string | null;
  complete_since: number | null;
}
export interface Timeline {
  earliest: number;
  now: number;
  events: StreamEvent[];
  complete_since: number | null;
}
export interface Activity {
  since: number;
  records: number[];
  estimated: boolean;
}
export interface RestorePoint {
  name: string;
  time: number;
  kept_until?: number | null;
}

export type RestoreMode = "undelete" | "replace" | "revert" | "untrim" | "copy";
export interface Restore {
  id: number | null;
  stream: string;
  source: string;
  mode: RestoreMode;
  revert: boolean;
  state: "planned" | "running" | "stalled" | "finished" | "cancelled";
  as_of: number;
  first_readable: number;
  position: number;
  tail: number;
  bytes: number;
  partitions: number;
  discarded_records: number;
  started: number | null;
  config: Settings;
  error: string | null;
  fencing_token: string | null;
}
export interface RestorePlan {
  restore: Restore;
  rescued: Restore | null;
  warnings: string[];
  partition_cursors: CursorChange[];
  kept_records: number;
  reverted_offsets: number;
  instant: boolean;
  linked_topics: string[];
  linked_groups: string[];
  partitioner: string | null;
}

export interface CursorChange {
  partition: number;
  cursor: string;
  before: number | null;
  after: number | null;
}

export interface RestoreOptions {
  keep_new?: boolean;
  partitioner?: string;
  restore_cursors?: boolean;
  linked?: boolean;
  split_transactions?: boolean;
}

export interface Token {
  name: string;
  allow: string[];
  tenant: string | null;
}
export interface Health {
  condition: "ok" | "degraded" | "unhealthy";
  checks: { name: string; condition: string; detail: string }[];
}
export interface NodeStatus {
  node: number;
  version: string;
  shards: { streams: number }[];
}
export interface Member {
  node: number;
  address: string;
  zone: string | null;
  state: string;
  voter: boolean;
  version: string | null;
  behind: number;
  available_bytes: number | null;
}
export interface Cluster {
  healthy: boolean;
  nodes: Member[];
  shards: { shard: number; leader: number | null; replicas: { node: number; voter: boolean }[] }[];
  placement?: Placement | null;
  problems: { message: string }[];
  warnings: { message: string }[];
}

export interface Placement {
  replicas: number;
  zone_limit: number | null;
  streams: number | null;
  nodes: { node: number; shards: number[]; draining: boolean }[];
  moves: { shard: number; from: number[]; to: number[]; state: string; reason: string | null }[];
}

export interface Maintenance {
  merging: boolean | null;
  hosted: boolean;
  stalled: boolean;
  finished: number | null;
  objects: number | null;
  bytes: number | null;
  freed_objects: number | null;
  freed_bytes: number | null;
  error: string | null;
}

export interface SecondArchive {
  name: string;
  reported: number;
  overdue: boolean;
  lag_seconds: number;
  problem: string | null;
}
export interface ArchiveStatus {
  maintenance: Maintenance;
  second_archives: SecondArchive[];
  url: string;
  branch: string;
  reachable: boolean;
  troubles: { message: string }[];
  lag_bytes: number;
  lag_seconds: number;
}
export interface Recovery {
  earliest: number | null;
  latest: number | null;
  verified: number | null;
  findings: number;
  drilled: number | null;
  drill_failure: string | null;
  drill_records: number | null;
  sampled: number | null;
  sample_failure: string | null;
  writable_after_ms: number | null;
}
export interface Encryption {
  encrypted: boolean | null;
  key_id: string | null;
  key_error: string | null;
  key_retired: boolean;
  has_spare: boolean | null;
  accepts_single_key: boolean;
}
export interface Branch {
  name: string;
  current: boolean;
  parent: string | null;
  forked: number | null;
  created: number | null;
  creator: string | null;
  deleted: number | null;
  error: string | null;
}
