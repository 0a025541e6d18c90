-- Format version 1 of a table file. Times are in microseconds since 1970.
-- `generation.rs` creates a table `duramen_rows_N` for each generation, and the view `latest`.
-- Old SQLite clients must be able to parse these definitions, so they use no recent features.

CREATE TABLE duramen_table (
    id TEXT,
    tenant TEXT NOT NULL,
    stream TEXT NOT NULL,
    as_of INTEGER,
    last_error TEXT,
    last_error_at INTEGER,
    seal INTEGER NOT NULL DEFAULT 0,
    transactions INTEGER NOT NULL DEFAULT 0
);

-- SQLite applies any FILE-wal to FILE, even one that a killed follower has left beside another copy of the table. That would combine one
-- copy's position with the other's rows. Every WAL contains the page of `duramen_table`, but never this one, so the two seals then differ.
CREATE TABLE duramen_seal (seal INTEGER NOT NULL);
INSERT INTO duramen_seal VALUES (0);

CREATE TABLE duramen_generations (
    generation INTEGER PRIMARY KEY AUTOINCREMENT,
    schema TEXT NOT NULL,
    is_built INTEGER NOT NULL DEFAULT 0,
    stale TEXT,
    counters TEXT NOT NULL DEFAULT '{}'
);

CREATE TABLE duramen_positions (
    generation INTEGER NOT NULL,
    partition INTEGER NOT NULL,
    trimmed INTEGER NOT NULL,
    next INTEGER NOT NULL,
    current_at INTEGER NOT NULL,
    stream_id INTEGER NOT NULL,
    created INTEGER NOT NULL,
    last_time INTEGER NOT NULL,
    PRIMARY KEY (generation, partition)
) WITHOUT ROWID;

CREATE VIEW table_status AS
SELECT
    CASE
        WHEN NOT EXISTS (SELECT 1 FROM duramen_table JOIN duramen_seal USING (seal)) THEN 'corrupt'
        WHEN stale IS NOT NULL THEN 'stale'
        WHEN is_built THEN 'ready'
        ELSE 'building'
    END AS state,
    partition,
    next AS next_offset,
    nullif(current_at, 0) / 1000 AS current_at,
    CASE WHEN stale IS NOT NULL THEN 'run: duramenctl table rebuild FILE' END AS advice
FROM duramen_generations LEFT JOIN duramen_positions USING (generation)
WHERE generation = (SELECT min(generation) FROM duramen_generations);
