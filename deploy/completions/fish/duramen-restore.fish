# Print an optspec for argparse to handle cmd's options that are independent of any subcommand.
function __fish_duramen_restore_global_optspecs
    string join \n archive= endpoint= path-style= region= allow-http anonymous checksum= request-timeout= attempts= ignore-floor json h/help V/version
end

function __fish_duramen_restore_needs_command
    # Figure out if the current invocation already has a command.
    set -l cmd (commandline -opc)
    set -e cmd[1]
    argparse -s (__fish_duramen_restore_global_optspecs) -- $cmd 2>/dev/null
    or return
    if set -q argv[1]
        # Also print the command, so this can be used to figure out what it is.
        echo $argv[1]
        return 1
    end
    return 0
end

function __fish_duramen_restore_using_subcommand
    set -l cmd (__fish_duramen_restore_needs_command)
    test -z "$cmd"
    and return 1
    contains -- $cmd[1] $argv
end

complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -s V -l version -d 'Print version'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "list" -d 'Lists branches, recovery windows and named restore points'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "plan" -d 'Says what a restore would do, and whether all that it needs is there'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "branch" -d 'Creates a branch at an instant of --branch; copies nothing'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "hydrate" -d 'Creates a branch and downloads its history into a data directory; run again to go on after an interruption'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "verify" -d 'Proves the archive, and records the verdict in it'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "export" -d 'Writes records as JSON lines, as they were at an instant; without one, the latest that is there'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "show" -d 'Prints any object of the archive as JSON'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "check" -d 'Proves that the store does what an archive needs'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "hold" -d 'Holds: what expiry must leave alone'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "repair" -d 'Repairs a damaged node\'s directory from the archive and every valid local frame beyond it'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "completions" -d 'Prints a completion script for a shell'
complete -c duramen-restore -n "__fish_duramen_restore_needs_command" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -s v -l verbose -d 'Show each shard too'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand list" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l branch -d 'This very branch; else the one that the history of DURAMEN_BRANCH, or of main, went on as' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l target-time -d 'With everything up to this instant: RFC 3339 with a zone, relative such as -15m, or microseconds since 1970' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l target-position -d 'At these positions: `shard:index` for every shard, a plan\'s JSON, or @FILE with either' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l target-name -d 'At a named restore point' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l latest -d 'At the latest instant through which every shard is proven complete'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l latest-per-shard -d 'At the end of each shard on its own: more than --latest, and not causal between shards'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -s v -l verbose -d 'Show each shard too'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand plan" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l branch -d 'This very branch; else the one that the history of DURAMEN_BRANCH, or of main, went on as' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l target-time -d 'With everything up to this instant: RFC 3339 with a zone, relative such as -15m, or microseconds since 1970' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l target-position -d 'At these positions: `shard:index` for every shard, a plan\'s JSON, or @FILE with either' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l target-name -d 'At a named restore point' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l latest -d 'At the latest instant through which every shard is proven complete'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l latest-per-shard -d 'At the end of each shard on its own: more than --latest, and not causal between shards'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l dry-run -d 'Print the plan and write nothing'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -s v -l verbose -d 'Show each shard too'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand branch" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l branch -d 'This very branch; else the one that the history of DURAMEN_BRANCH, or of main, went on as' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l to -d 'The data directory: new or empty, or half restored (then without a target)' -r -F
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l target-time -d 'With everything up to this instant: RFC 3339 with a zone, relative such as -15m, or microseconds since 1970' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l target-position -d 'At these positions: `shard:index` for every shard, a plan\'s JSON, or @FILE with either' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l target-name -d 'At a named restore point' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l node-id -d 'The number of the node that will run on the directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l new-branch -d 'The new branch' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l parallelism -d 'How many objects are downloaded at once, 1 to 16' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l latest -d 'At the latest instant through which every shard is proven complete'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l latest-per-shard -d 'At the end of each shard on its own: more than --latest, and not causal between shards'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l copy -d 'For a drill, or to look at: the next restore never takes the new branch for where the log went on'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l dry-run -d 'Print the plan and write nothing'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -s v -l verbose -d 'Show each shard too'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hydrate" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l branch -d 'This very branch; else the one that the history of DURAMEN_BRANCH, or of main, went on as' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l parallelism -d 'How many shards are verified at once, 1 to 16' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l quick -d 'Structure and chain continuity (the default)'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l full -d 'Every byte of every object'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l since -d 'Skip what the newest clean verdict covers'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l dry-run -d 'Do not write the verdict into the archive'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand verify" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l branch -d 'This very branch; else the one that the history of DURAMEN_BRANCH, or of main, went on as' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l tenant -d 'The tenant [default: default; with --all every one]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l limit -d 'Stop after so many records' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l format -d 'How the records are written [default: jsonl.gz if the file\'s name ends in .gz, else jsonl]' -r -f -a "jsonl\t''
jsonl.gz\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -s o -l output -d 'The file to create [default: standard output]' -r -F
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l target-time -d 'With everything up to this instant: RFC 3339 with a zone, relative such as -15m, or microseconds since 1970' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l target-position -d 'At these positions: `shard:index` for every shard, a plan\'s JSON, or @FILE with either' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l target-name -d 'At a named restore point' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l all -d 'Every stream, of every tenant or of --tenant'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l latest -d 'At the latest instant through which every shard is proven complete'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l latest-per-shard -d 'At the end of each shard on its own: more than --latest, and not causal between shards'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand export" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand show" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand check" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -f -a "list" -d 'Lists all holds'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -f -a "release" -d 'Removes a hold'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and not __fish_seen_subcommand_from list release help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from list" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from release" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from help" -f -a "list" -d 'Lists all holds'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from help" -f -a "release" -d 'Removes a hold'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand hold; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l data -d 'The data directory of the stopped node' -r -F
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l dry-run -d 'Say what would be done and change nothing'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand repair" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l endpoint -d 'The server of an S3-compatible store' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l path-style -d 'The bucket is part of the path, not of the host name' -r -f -a "true\t''
false\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l region -d 'The region of an S3 bucket' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l checksum -d 'The checksum that S3 verifies on arrival' -r -f -a "sha256\t''
crc64nvme\t''
none\t''"
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l request-timeout -d 'How many seconds one request may take, beside one for each MiB' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l attempts -d 'How often a request is tried [default: 6; branch, hydrate, verify, export and repair wait 10 minutes for the store]' -r
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l allow-http -d 'An endpoint on another machine may be spoken to without TLS'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l anonymous -d 'S3 requests go unsigned, for a public bucket'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l ignore-floor -d 'Try an instant that has expired: it works while its segments are there, or once they are put back'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -l json -d 'Print JSON instead of tables and sentences'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand completions" -s h -l help -d 'Print help'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "list" -d 'Lists branches, recovery windows and named restore points'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "plan" -d 'Says what a restore would do, and whether all that it needs is there'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "branch" -d 'Creates a branch at an instant of --branch; copies nothing'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "hydrate" -d 'Creates a branch and downloads its history into a data directory; run again to go on after an interruption'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "verify" -d 'Proves the archive, and records the verdict in it'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "export" -d 'Writes records as JSON lines, as they were at an instant; without one, the latest that is there'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "show" -d 'Prints any object of the archive as JSON'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "check" -d 'Proves that the store does what an archive needs'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "hold" -d 'Holds: what expiry must leave alone'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "repair" -d 'Repairs a damaged node\'s directory from the archive and every valid local frame beyond it'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "completions" -d 'Prints a completion script for a shell'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and not __fish_seen_subcommand_from list plan branch hydrate verify export show check hold repair completions help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and __fish_seen_subcommand_from hold" -f -a "list" -d 'Lists all holds'
complete -c duramen-restore -n "__fish_duramen_restore_using_subcommand help; and __fish_seen_subcommand_from hold" -f -a "release" -d 'Removes a hold'
