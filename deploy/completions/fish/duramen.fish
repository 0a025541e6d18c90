# Print an optspec for argparse to handle cmd's options that are independent of any subcommand.
function __fish_duramen_global_optspecs
    string join \n config= data= node-id= archive= branch= listen= admin-listen= peer-listen= join= allow-insecure-listen accept-restored log-level= set= validate h/help V/version
end

function __fish_duramen_needs_command
    # Figure out if the current invocation already has a command.
    set -l cmd (commandline -opc)
    set -e cmd[1]
    argparse -s (__fish_duramen_global_optspecs) -- $cmd 2>/dev/null
    or return
    if set -q argv[1]
        # Also print the command, so this can be used to figure out what it is.
        echo $argv[1]
        return 1
    end
    return 0
end

function __fish_duramen_using_subcommand
    set -l cmd (__fish_duramen_needs_command)
    test -z "$cmd"
    and return 1
    contains -- $cmd[1] $argv
end

complete -c duramen -n "__fish_duramen_needs_command" -l config -d 'The configuration file [default: ./duramen.toml if there is one]' -r -F
complete -c duramen -n "__fish_duramen_needs_command" -l data -d 'The directory that holds everything the node keeps on the local disk (node.data)' -r
complete -c duramen -n "__fish_duramen_needs_command" -l node-id -d 'The node\'s number in its cluster (node.id)' -r
complete -c duramen -n "__fish_duramen_needs_command" -l archive -d 'Where the archive is: s3://bucket/prefix, gs://…, az://…, file:///directory (archive.url)' -r
complete -c duramen -n "__fish_duramen_needs_command" -l branch -d 'The branch of the archive that the node writes (archive.branch)' -r
complete -c duramen -n "__fish_duramen_needs_command" -l listen -d 'The address for clients (listen.clients)' -r
complete -c duramen -n "__fish_duramen_needs_command" -l admin-listen -d 'The address for operators (listen.admin)' -r
complete -c duramen -n "__fish_duramen_needs_command" -l peer-listen -d 'The address for the cluster\'s other nodes (listen.peers)' -r
complete -c duramen -n "__fish_duramen_needs_command" -l join -d 'The peers\' addresses of all nodes of the cluster, with commas between them; the same on each (cluster.join)' -r
complete -c duramen -n "__fish_duramen_needs_command" -l log-level -d 'What is logged: error, warn, info, debug, trace, or directives like info,duramen=debug (telemetry.log_level)' -r
complete -c duramen -n "__fish_duramen_needs_command" -l set -d 'Any setting; may be given many times' -r
complete -c duramen -n "__fish_duramen_needs_command" -l allow-insecure-listen -d 'Permits addresses that other machines can reach, without TLS and tokens (listen.allow_insecure)'
complete -c duramen -n "__fish_duramen_needs_command" -l accept-restored -d 'After a restore: takes over the newest tokens and limits of the parent branch (access.accept_restored)'
complete -c duramen -n "__fish_duramen_needs_command" -l validate -d 'Prints the effective configuration and where each value came from, and starts nothing'
complete -c duramen -n "__fish_duramen_needs_command" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c duramen -n "__fish_duramen_needs_command" -s V -l version -d 'Print version'
complete -c duramen -n "__fish_duramen_needs_command" -f -a "serve" -d 'Runs a node (what happens without a command too)'
complete -c duramen -n "__fish_duramen_needs_command" -f -a "demo" -d 'Appends real records, archives them, loses them twice and gets them back; needs nothing else'
complete -c duramen -n "__fish_duramen_needs_command" -f -a "doctor" -d 'Examines the data directory of a stopped node; exit code 3 if it is damaged'
complete -c duramen -n "__fish_duramen_needs_command" -f -a "completions" -d 'Prints a completion script for a shell'
complete -c duramen -n "__fish_duramen_needs_command" -f -a "config-reference" -d 'Prints docs/CONFIGURATION.md'
complete -c duramen -n "__fish_duramen_needs_command" -f -a "metrics-reference" -d 'Prints docs/METRICS.md'
complete -c duramen -n "__fish_duramen_needs_command" -f -a "openapi" -d 'Prints the OpenAPI document of the HTTP interface'
complete -c duramen -n "__fish_duramen_needs_command" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l config -d 'The configuration file [default: ./duramen.toml if there is one]' -r -F
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l data -d 'The directory that holds everything the node keeps on the local disk (node.data)' -r
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l node-id -d 'The node\'s number in its cluster (node.id)' -r
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l archive -d 'Where the archive is: s3://bucket/prefix, gs://…, az://…, file:///directory (archive.url)' -r
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l branch -d 'The branch of the archive that the node writes (archive.branch)' -r
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l listen -d 'The address for clients (listen.clients)' -r
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l admin-listen -d 'The address for operators (listen.admin)' -r
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l peer-listen -d 'The address for the cluster\'s other nodes (listen.peers)' -r
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l join -d 'The peers\' addresses of all nodes of the cluster, with commas between them; the same on each (cluster.join)' -r
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l log-level -d 'What is logged: error, warn, info, debug, trace, or directives like info,duramen=debug (telemetry.log_level)' -r
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l set -d 'Any setting; may be given many times' -r
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l allow-insecure-listen -d 'Permits addresses that other machines can reach, without TLS and tokens (listen.allow_insecure)'
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l accept-restored -d 'After a restore: takes over the newest tokens and limits of the parent branch (access.accept_restored)'
complete -c duramen -n "__fish_duramen_using_subcommand serve" -l validate -d 'Prints the effective configuration and where each value came from, and starts nothing'
complete -c duramen -n "__fish_duramen_using_subcommand serve" -s h -l help -d 'Print help'
complete -c duramen -n "__fish_duramen_using_subcommand demo" -l keep -d 'Keep everything in this directory, to play with it afterwards; it must be empty or absent' -r -F
complete -c duramen -n "__fish_duramen_using_subcommand demo" -l input -d 'Take the records from this file, one JSON object a line [default: 1,707 earthquakes that come with the program]' -r -F
complete -c duramen -n "__fish_duramen_using_subcommand demo" -l stream-field -d 'The field that names a record\'s stream [default: net, if every record has it; else all go to the stream `records`]' -r
complete -c duramen -n "__fish_duramen_using_subcommand demo" -l key-field -d 'The field that is a record\'s key [default: id, if every record has it; else there are no keys]' -r
complete -c duramen -n "__fish_duramen_using_subcommand demo" -l timestamp-field -d 'The field that is a record\'s timestamp, in milliseconds since 1970 or RFC 3339 [default: time, if every record has it; else the time of the append]' -r
complete -c duramen -n "__fish_duramen_using_subcommand demo" -s h -l help -d 'Print help'
complete -c duramen -n "__fish_duramen_using_subcommand doctor" -l data -d 'The data directory of a node that is not running' -r -F
complete -c duramen -n "__fish_duramen_using_subcommand doctor" -l json -d 'Print JSON'
complete -c duramen -n "__fish_duramen_using_subcommand doctor" -s h -l help -d 'Print help'
complete -c duramen -n "__fish_duramen_using_subcommand completions" -s h -l help -d 'Print help'
complete -c duramen -n "__fish_duramen_using_subcommand config-reference" -s h -l help -d 'Print help'
complete -c duramen -n "__fish_duramen_using_subcommand metrics-reference" -s h -l help -d 'Print help'
complete -c duramen -n "__fish_duramen_using_subcommand openapi" -s h -l help -d 'Print help'
complete -c duramen -n "__fish_duramen_using_subcommand help; and not __fish_seen_subcommand_from serve demo doctor completions config-reference metrics-reference openapi help" -f -a "serve" -d 'Runs a node (what happens without a command too)'
complete -c duramen -n "__fish_duramen_using_subcommand help; and not __fish_seen_subcommand_from serve demo doctor completions config-reference metrics-reference openapi help" -f -a "demo" -d 'Appends real records, archives them, loses them twice and gets them back; needs nothing else'
complete -c duramen -n "__fish_duramen_using_subcommand help; and not __fish_seen_subcommand_from serve demo doctor completions config-reference metrics-reference openapi help" -f -a "doctor" -d 'Examines the data directory of a stopped node; exit code 3 if it is damaged'
complete -c duramen -n "__fish_duramen_using_subcommand help; and not __fish_seen_subcommand_from serve demo doctor completions config-reference metrics-reference openapi help" -f -a "completions" -d 'Prints a completion script for a shell'
complete -c duramen -n "__fish_duramen_using_subcommand help; and not __fish_seen_subcommand_from serve demo doctor completions config-reference metrics-reference openapi help" -f -a "config-reference" -d 'Prints docs/CONFIGURATION.md'
complete -c duramen -n "__fish_duramen_using_subcommand help; and not __fish_seen_subcommand_from serve demo doctor completions config-reference metrics-reference openapi help" -f -a "metrics-reference" -d 'Prints docs/METRICS.md'
complete -c duramen -n "__fish_duramen_using_subcommand help; and not __fish_seen_subcommand_from serve demo doctor completions config-reference metrics-reference openapi help" -f -a "openapi" -d 'Prints the OpenAPI document of the HTTP interface'
complete -c duramen -n "__fish_duramen_using_subcommand help; and not __fish_seen_subcommand_from serve demo doctor completions config-reference metrics-reference openapi help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
