# Print an optspec for argparse to handle cmd's options that are independent of any subcommand.
function __fish_duramenctl_global_optspecs
    string join \n endpoint= admin= tenant= timeout= json token-file= ca= h/help V/version
end

function __fish_duramenctl_needs_command
    # Figure out if the current invocation already has a command.
    set -l cmd (commandline -opc)
    set -e cmd[1]
    argparse -s (__fish_duramenctl_global_optspecs) -- $cmd 2>/dev/null
    or return
    if set -q argv[1]
        # Also print the command, so this can be used to figure out what it is.
        echo $argv[1]
        return 1
    end
    return 0
end

function __fish_duramenctl_using_subcommand
    set -l cmd (__fish_duramenctl_needs_command)
    test -z "$cmd"
    and return 1
    contains -- $cmd[1] $argv
end

complete -c duramenctl -n "__fish_duramenctl_needs_command" -l endpoint -d 'Where the node serves clients, for commands of clients [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_needs_command" -l admin -d 'Where the node serves operators, for commands of operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_needs_command" -l tenant -d 'The tenant whose streams are meant, for stream, append, read and cursor [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_needs_command" -l timeout -d 'How long to wait for an answer; each command\'s help has its default' -r
complete -c duramenctl -n "__fish_duramenctl_needs_command" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_needs_command" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_needs_command" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -s V -l version -d 'Print version'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "stream" -d 'Create, list, change, trim and delete streams'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "append" -d 'Append records: one a line, or with --import what `export` and `read --json` write'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "read" -d 'Read records'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "cursor" -d 'Read and set consumers\' positions'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "tenant" -d 'Create, list and limit tenants'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "token" -d 'Create, list and revoke access tokens'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "audit" -d 'Show who did what; of all tenants, unless --tenant names one'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "restore-point" -d 'Name instants that a restore can go back to'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "status" -d 'Show what the node is doing'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "metrics" -d 'Print the node\'s metrics'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "health" -d 'Check the node: exit code 0 is ok, 1 degraded, 2 unhealthy or unreachable'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "cluster" -d 'See the nodes of a cluster, and wait until all is well'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "replicas" -d 'Show how far each replica of each shard is'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "rescued" -d 'List what became of `local` appends whose leader failed: rescued, or possibly lost'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "node" -d 'Change which nodes a cluster has'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "archive" -d 'Look after the archive'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "snapshot" -d 'Have the node write a snapshot of its state machine to the archive'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "diagnostics" -d 'Write the node\'s health, status, metrics and settings to one JSON file. It has no secrets, but names tenants, streams and hosts'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "profile" -d 'Write a profile of the node as folded stacks, for speedscope or flamegraph.pl'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "completions" -d 'Print a completion script for a shell'
complete -c duramenctl -n "__fish_duramenctl_needs_command" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -f -a "create" -d 'Create a stream'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -f -a "list" -d 'List streams by name'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -f -a "describe" -d 'Describe a stream'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -f -a "set" -d 'Change a stream\'s configuration; what is not given stays as it is'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -f -a "trim" -d 'Make an offset the first readable one'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -f -a "delete" -d 'Delete a stream; its past stays readable with `read --as-of`'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and not __fish_seen_subcommand_from create list describe set trim delete help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l ack -d 'What appends wait for that do not choose' -r -f -a "local\t'Fsynced on the shard\'s leader. On a lone node that is committed'
quorum\t'Committed: fsynced on a majority of the shard\'s voters'
archived\t'Committed, and in the object store'"
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l retention-age -d 'Keep records for this long, such as 30d; for ever by default' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l retention-bytes -d 'Keep this much, such as 10GiB; everything by default' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l compression -d 'How archived blocks are compressed' -r -f -a "zstd\t'With Zstandard'
none\t'Not at all'"
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l timestamps -d 'Whose time a record carries' -r -f -a "client-preferred\t'The producer\'s, or the arrival time where it gave none'
arrival\t'The time at which the batch arrived, always'"
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l rescue -d 'Where records go that were acknowledged `local` and then displaced by another leader\'s log; separate by default' -r -f -a "separate\t'To the stream `{stream}~rescued`, where nothing follows that was written later'
append\t'To the stream\'s own tail, behind what was written meanwhile'"
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from create" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from list" -l as-of -d 'Show what was at this instant, deleted since or not: RFC 3339, relative as -15m, or microseconds since 1970' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from list" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from list" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from list" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from list" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from list" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from list" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from list" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from describe" -l as-of -d 'Show what was at this instant, deleted since or not: RFC 3339, relative as -15m, or microseconds since 1970' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from describe" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from describe" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from describe" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from describe" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from describe" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from describe" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from describe" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l ack -d 'What appends wait for that do not choose: local, quorum, archived or default' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l retention-age -d 'Keep records for this long, such as 30d, or none for ever' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l retention-bytes -d 'Keep this much, such as 10GiB, or none for everything' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l compression -d 'How archived blocks are compressed: zstd, none or default' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l timestamps -d 'Whose time a record carries: client-preferred, arrival or default' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l rescue -d 'Where records go that another leader\'s log displaced: separate, append or default' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from set" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from trim" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from trim" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from trim" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from trim" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from trim" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from trim" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from trim" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from delete" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from delete" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from delete" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from delete" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from delete" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from delete" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from delete" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from help" -f -a "create" -d 'Create a stream'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from help" -f -a "list" -d 'List streams by name'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from help" -f -a "describe" -d 'Describe a stream'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from help" -f -a "set" -d 'Change a stream\'s configuration; what is not given stays as it is'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from help" -f -a "trim" -d 'Make an offset the first readable one'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from help" -f -a "delete" -d 'Delete a stream; its past stays readable with `read --as-of`'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand stream; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l stream-field -d 'Take each line as JSON, and send it to the stream that this field names; streams are created on the way' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l key-field -d 'Take each line as JSON, and this field as the record\'s key' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l timestamp-field -d 'Take each line as JSON, and this field as the record\'s timestamp: RFC 3339, or milliseconds since 1970' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l timestamp-unit -d 'What a timestamp counts since 1970 that is a number, such as s for 1509575121.648' -r -f -a "s\t'Seconds'
ms\t'Milliseconds'
us\t'Microseconds'
ns\t'Nanoseconds'"
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l ack -d 'What each answer waits for; the stream\'s default if not given' -r -f -a "local\t'Fsynced on the shard\'s leader. On a lone node that is committed'
quorum\t'Committed: fsynced on a majority of the shard\'s voters'
archived\t'Committed, and in the object store'"
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l batch-records -d 'At most this many records in one batch' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l keep-cr -d 'Keep the carriage returns before the ends of plain lines. They are left out if the first line has one, as in files from Windows'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l import -d 'Take each line as a whole record with key, headers and timestamp, as `read --json` and `duramen-restore export` write it, compressed with gzip or not'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l all -d 'Import into the tenant and stream that each line names, as `duramen-restore export --all` writes it; both are created on the way'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l rename-rescued -d 'Import the records of a system stream such as `orders~rescued`, which nobody may append to, into `orders.rescued`'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l plain -d 'Append without an idempotent producer, so that a cluster answers `local` before the commit. Lines are then not sent again after an unknown outcome, and lines behind one that fails may be appended'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand append" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -l from -d 'Where to begin: an offset, `earliest`, `tail`, a record time (RFC 3339, or relative as -15m), or `cursor:NAME`' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -l limit -d 'End after this many records' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -l as-of -d 'Read the stream as it was at this instant: RFC 3339, relative as -15m, or microseconds since 1970' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -l follow -d 'At the tail, wait for more'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand read" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -f -a "list" -d 'List a stream\'s cursors with their lag'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -f -a "get" -d 'Show a cursor with its lag'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -f -a "commit" -d 'Set a cursor to the next offset to read'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -f -a "delete" -d 'Delete a cursor'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and not __fish_seen_subcommand_from list get commit delete help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from list" -l as-of -d 'Show what was at this instant, deleted since or not: RFC 3339, relative as -15m, or microseconds since 1970' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from list" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from list" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from list" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from list" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from list" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from list" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from list" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from get" -l as-of -d 'Show what was at this instant, deleted since or not: RFC 3339, relative as -15m, or microseconds since 1970' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from get" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from get" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from get" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from get" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from get" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from get" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from get" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from commit" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from commit" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from commit" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from commit" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from commit" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from commit" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from commit" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from delete" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from delete" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from delete" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from delete" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from delete" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from delete" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from delete" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from help" -f -a "list" -d 'List a stream\'s cursors with their lag'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from help" -f -a "get" -d 'Show a cursor with its lag'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from help" -f -a "commit" -d 'Set a cursor to the next offset to read'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from help" -f -a "delete" -d 'Delete a cursor'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cursor; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and not __fish_seen_subcommand_from create list limit help" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and not __fish_seen_subcommand_from create list limit help" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and not __fish_seen_subcommand_from create list limit help" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and not __fish_seen_subcommand_from create list limit help" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and not __fish_seen_subcommand_from create list limit help" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and not __fish_seen_subcommand_from create list limit help" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and not __fish_seen_subcommand_from create list limit help" -f -a "create" -d 'Create a tenant'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and not __fish_seen_subcommand_from create list limit help" -f -a "list" -d 'List the tenants'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and not __fish_seen_subcommand_from create list limit help" -f -a "limit" -d 'Show a tenant\'s limits, or change them: at once, also with a full disk or without a majority'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and not __fish_seen_subcommand_from create list limit help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from create" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from create" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from create" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from create" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from create" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from create" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from list" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from list" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from list" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from list" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from list" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from list" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l append-rate -d 'Bytes appended a second through each node, such as 10MiB' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l read-rate -d 'Bytes read a second from each node' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l operation-rate -d 'Commits of cursors, new producers, changes of streams and requests with as_of, a second on each node' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l streams -d 'Streams' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l calls -d 'Open calls on each node; those beyond it are ended' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from limit" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from help" -f -a "create" -d 'Create a tenant'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from help" -f -a "list" -d 'List the tenants'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from help" -f -a "limit" -d 'Show a tenant\'s limits, or change them: at once, also with a full disk or without a majority'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand tenant; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -f -a "create" -d 'Make a token and print it. It can\'t be shown again'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -f -a "list" -d 'List the tokens with their rights'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -f -a "revoke" -d 'Make a token invalid and end its calls: at once, also with a full disk or without a majority'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -f -a "whoami" -d 'Show the name and the rights of the token in --token-file or the environment'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -f -a "missing" -d 'With access.tokens = "accept": show the requests to this node that "require" would have refused'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -f -a "accept-restored" -d 'After a restore: take over the newest tokens and limits of the history that was restored'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and not __fish_seen_subcommand_from create list revoke whoami missing accept-restored help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -l allow -d 'Its rights, with commas between them. admin without --tenant and --streams allows everything' -r -f -a "read\t''
append\t''
admin\t''
observe\t''"
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -l tenant -d 'The one tenant that it opens [default: all tenants]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -l streams -d 'One stream, or a prefix like \'orders.*\' [default: all streams]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -l expires -d 'After how long it expires, such as 90d [default: never]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -l out -d 'Write it to this file, which only you can read. If the file has a token, that one is used, so the command can be repeated' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from create" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from list" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from list" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from list" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from list" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from list" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from list" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from revoke" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from revoke" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from revoke" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from revoke" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from revoke" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from revoke" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from whoami" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from whoami" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from whoami" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from whoami" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from whoami" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from whoami" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from missing" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from missing" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from missing" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from missing" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from missing" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from missing" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from accept-restored" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from accept-restored" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from accept-restored" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from accept-restored" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from accept-restored" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from accept-restored" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from help" -f -a "create" -d 'Make a token and print it. It can\'t be shown again'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from help" -f -a "list" -d 'List the tokens with their rights'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from help" -f -a "revoke" -d 'Make a token invalid and end its calls: at once, also with a full disk or without a majority'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from help" -f -a "whoami" -d 'Show the name and the rights of the token in --token-file or the environment'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from help" -f -a "missing" -d 'With access.tokens = "accept": show the requests to this node that "require" would have refused'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from help" -f -a "accept-restored" -d 'After a restore: take over the newest tokens and limits of the history that was restored'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand token; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l tenant -d 'The tenant whose streams are meant [default: default]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l from -l since -d 'Where to begin: a time (RFC 3339, or relative as -1d), an offset, `earliest` or `tail`' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l stream -d 'Only acts on this stream' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l actor -d 'Only acts with the token of this name' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l act -d 'Only acts of this kind, such as delete_stream' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l follow -d 'At the end, wait for more'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand audit" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and not __fish_seen_subcommand_from create list help" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and not __fish_seen_subcommand_from create list help" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and not __fish_seen_subcommand_from create list help" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and not __fish_seen_subcommand_from create list help" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and not __fish_seen_subcommand_from create list help" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and not __fish_seen_subcommand_from create list help" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and not __fish_seen_subcommand_from create list help" -f -a "create" -d 'Name the present instant'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and not __fish_seen_subcommand_from create list help" -f -a "list" -d 'List the named instants'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and not __fish_seen_subcommand_from create list help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from create" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from create" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from create" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from create" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from create" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from create" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from list" -l endpoint -d 'Where the node serves clients; of a cluster several, with commas between them [env: DURAMEN_ENDPOINT] [default: http://127.0.0.1:7700]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from list" -l timeout -d 'How long the node may be silent while something is due, such as 90s or 5m [default: 60s]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from list" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from list" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from list" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from list" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from help" -f -a "create" -d 'Name the present instant'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from help" -f -a "list" -d 'List the named instants'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand restore-point; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand status" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand status" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand status" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand status" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand status" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand status" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand metrics" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand metrics" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand metrics" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand metrics" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand metrics" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand metrics" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand health" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand health" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand health" -l wait -d 'Ask again until the exit code is 0, for so long at most: for scripts that start a node' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand health" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand health" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand health" -l degraded-ok -d 'Exit with 0 for degraded too: for a supervisor that restarts what fails, where a restart heals nothing'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand health" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand health" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and not __fish_seen_subcommand_from status wait-healthy help" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and not __fish_seen_subcommand_from status wait-healthy help" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and not __fish_seen_subcommand_from status wait-healthy help" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and not __fish_seen_subcommand_from status wait-healthy help" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and not __fish_seen_subcommand_from status wait-healthy help" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and not __fish_seen_subcommand_from status wait-healthy help" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and not __fish_seen_subcommand_from status wait-healthy help" -f -a "status" -d 'Show the nodes: who is up, who leads, who is behind'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and not __fish_seen_subcommand_from status wait-healthy help" -f -a "wait-healthy" -d 'Wait until every node is up and has the whole log; exit code 1 if that takes too long'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and not __fish_seen_subcommand_from status wait-healthy help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from status" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from status" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from status" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from status" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from status" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from status" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from wait-healthy" -l wait -d 'How long to wait at most' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from wait-healthy" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from wait-healthy" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from wait-healthy" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from wait-healthy" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from wait-healthy" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from wait-healthy" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from help" -f -a "status" -d 'Show the nodes: who is up, who leads, who is behind'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from help" -f -a "wait-healthy" -d 'Wait until every node is up and has the whole log; exit code 1 if that takes too long'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand cluster; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand replicas" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand replicas" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand replicas" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand replicas" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand replicas" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand replicas" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand rescued" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand rescued" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand rescued" -l give-up -d 'Stop waiting for this node, whose disk is gone. Its reports stay in the list, and raise no alert any more' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand rescued" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand rescued" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand rescued" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand rescued" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and not __fish_seen_subcommand_from leave help" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and not __fish_seen_subcommand_from leave help" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and not __fish_seen_subcommand_from leave help" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and not __fish_seen_subcommand_from leave help" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and not __fish_seen_subcommand_from leave help" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and not __fish_seen_subcommand_from leave help" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and not __fish_seen_subcommand_from leave help" -f -a "leave" -d 'Take a node off the cluster that doesn\'t come back. Its number is never used again'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and not __fish_seen_subcommand_from leave help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and __fish_seen_subcommand_from leave" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and __fish_seen_subcommand_from leave" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and __fish_seen_subcommand_from leave" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and __fish_seen_subcommand_from leave" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and __fish_seen_subcommand_from leave" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and __fish_seen_subcommand_from leave" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and __fish_seen_subcommand_from help" -f -a "leave" -d 'Take a node off the cluster that doesn\'t come back. Its number is never used again'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand node; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and not __fish_seen_subcommand_from status flush check help" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and not __fish_seen_subcommand_from status flush check help" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and not __fish_seen_subcommand_from status flush check help" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and not __fish_seen_subcommand_from status flush check help" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and not __fish_seen_subcommand_from status flush check help" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and not __fish_seen_subcommand_from status flush check help" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and not __fish_seen_subcommand_from status flush check help" -f -a "status" -d 'Show how far the archive is'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and not __fish_seen_subcommand_from status flush check help" -f -a "flush" -d 'Archive everything that is committed now'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and not __fish_seen_subcommand_from status flush check help" -f -a "check" -d 'Prove that the archive\'s store does what is needed of it'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and not __fish_seen_subcommand_from status flush check help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from status" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from status" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from status" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from status" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from status" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from status" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from flush" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from flush" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from flush" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from flush" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from flush" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from flush" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from check" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from check" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from check" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from check" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from check" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from check" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from help" -f -a "status" -d 'Show how far the archive is'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from help" -f -a "flush" -d 'Archive everything that is committed now'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from help" -f -a "check" -d 'Prove that the archive\'s store does what is needed of it'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand archive; and __fish_seen_subcommand_from help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand snapshot" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand snapshot" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand snapshot" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand snapshot" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand snapshot" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand snapshot" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand diagnostics" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand diagnostics" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand diagnostics" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand diagnostics" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand diagnostics" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand diagnostics" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand profile" -l admin -d 'Where the node serves operators [env: DURAMEN_ADMIN] [default: http://127.0.0.1:7702]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand profile" -l timeout -d 'How long to wait for the answer, such as 90s or 5m [default: 10s; 5m where the answer waits for the archive]' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand profile" -l seconds -d 'How long to watch' -r
complete -c duramenctl -n "__fish_duramenctl_using_subcommand profile" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand profile" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand profile" -l json -d 'Print JSON: one document, or one a line where there are many'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand profile" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand completions" -l token-file -d 'A file with your token [env: DURAMEN_TOKEN_FILE, or the token itself in DURAMEN_TOKEN]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand completions" -l ca -d 'A PEM file with the authority of the node\'s certificate, for https:// [env: DURAMEN_CA] [default: the machine\'s]' -r -F
complete -c duramenctl -n "__fish_duramenctl_using_subcommand completions" -l json -d 'Takes the place of the one that all commands have, and does nothing'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand completions" -s h -l help -d 'Print help'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "stream" -d 'Create, list, change, trim and delete streams'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "append" -d 'Append records: one a line, or with --import what `export` and `read --json` write'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "read" -d 'Read records'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "cursor" -d 'Read and set consumers\' positions'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "tenant" -d 'Create, list and limit tenants'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "token" -d 'Create, list and revoke access tokens'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "audit" -d 'Show who did what; of all tenants, unless --tenant names one'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "restore-point" -d 'Name instants that a restore can go back to'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "status" -d 'Show what the node is doing'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "metrics" -d 'Print the node\'s metrics'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "health" -d 'Check the node: exit code 0 is ok, 1 degraded, 2 unhealthy or unreachable'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "cluster" -d 'See the nodes of a cluster, and wait until all is well'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "replicas" -d 'Show how far each replica of each shard is'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "rescued" -d 'List what became of `local` appends whose leader failed: rescued, or possibly lost'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "node" -d 'Change which nodes a cluster has'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "archive" -d 'Look after the archive'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "snapshot" -d 'Have the node write a snapshot of its state machine to the archive'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "diagnostics" -d 'Write the node\'s health, status, metrics and settings to one JSON file. It has no secrets, but names tenants, streams and hosts'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "profile" -d 'Write a profile of the node as folded stacks, for speedscope or flamegraph.pl'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "completions" -d 'Print a completion script for a shell'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and not __fish_seen_subcommand_from stream append read cursor tenant token audit restore-point status metrics health cluster replicas rescued node archive snapshot diagnostics profile completions help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from stream" -f -a "create" -d 'Create a stream'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from stream" -f -a "list" -d 'List streams by name'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from stream" -f -a "describe" -d 'Describe a stream'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from stream" -f -a "set" -d 'Change a stream\'s configuration; what is not given stays as it is'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from stream" -f -a "trim" -d 'Make an offset the first readable one'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from stream" -f -a "delete" -d 'Delete a stream; its past stays readable with `read --as-of`'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from cursor" -f -a "list" -d 'List a stream\'s cursors with their lag'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from cursor" -f -a "get" -d 'Show a cursor with its lag'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from cursor" -f -a "commit" -d 'Set a cursor to the next offset to read'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from cursor" -f -a "delete" -d 'Delete a cursor'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from tenant" -f -a "create" -d 'Create a tenant'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from tenant" -f -a "list" -d 'List the tenants'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from tenant" -f -a "limit" -d 'Show a tenant\'s limits, or change them: at once, also with a full disk or without a majority'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from token" -f -a "create" -d 'Make a token and print it. It can\'t be shown again'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from token" -f -a "list" -d 'List the tokens with their rights'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from token" -f -a "revoke" -d 'Make a token invalid and end its calls: at once, also with a full disk or without a majority'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from token" -f -a "whoami" -d 'Show the name and the rights of the token in --token-file or the environment'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from token" -f -a "missing" -d 'With access.tokens = "accept": show the requests to this node that "require" would have refused'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from token" -f -a "accept-restored" -d 'After a restore: take over the newest tokens and limits of the history that was restored'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from restore-point" -f -a "create" -d 'Name the present instant'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from restore-point" -f -a "list" -d 'List the named instants'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from cluster" -f -a "status" -d 'Show the nodes: who is up, who leads, who is behind'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from cluster" -f -a "wait-healthy" -d 'Wait until every node is up and has the whole log; exit code 1 if that takes too long'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from node" -f -a "leave" -d 'Take a node off the cluster that doesn\'t come back. Its number is never used again'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from archive" -f -a "status" -d 'Show how far the archive is'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from archive" -f -a "flush" -d 'Archive everything that is committed now'
complete -c duramenctl -n "__fish_duramenctl_using_subcommand help; and __fish_seen_subcommand_from archive" -f -a "check" -d 'Prove that the archive\'s store does what is needed of it'
