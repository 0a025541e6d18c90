# Print an optspec for argparse to handle cmd's options that are independent of any subcommand.
function __fish_duramen_archiver_global_optspecs
    string join \n archive= json h/help V/version
end

function __fish_duramen_archiver_needs_command
    # Figure out if the current invocation already has a command.
    set -l cmd (commandline -opc)
    set -e cmd[1]
    argparse -s (__fish_duramen_archiver_global_optspecs) -- $cmd 2>/dev/null
    or return
    if set -q argv[1]
        # Also print the command, so this can be used to figure out what it is.
        echo $argv[1]
        return 1
    end
    return 0
end

function __fish_duramen_archiver_using_subcommand
    set -l cmd (__fish_duramen_archiver_needs_command)
    test -z "$cmd"
    and return 1
    contains -- $cmd[1] $argv
end

complete -c duramen-archiver -n "__fish_duramen_archiver_needs_command" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory. Options follow as a query, like `s3://bucket?endpoint=http://127.0.0.1:9000&path_style=true&allow_http=true`' -r
complete -c duramen-archiver -n "__fish_duramen_archiver_needs_command" -l json -d 'Print JSON, one document a line'
complete -c duramen-archiver -n "__fish_duramen_archiver_needs_command" -s h -l help -d 'Print help (see more with \'--help\')'
complete -c duramen-archiver -n "__fish_duramen_archiver_needs_command" -s V -l version -d 'Print version'
complete -c duramen-archiver -n "__fish_duramen_archiver_needs_command" -f -a "run" -d 'Archive everything in the data directory of a node that is not running, so that `--latest` restores all of it'
complete -c duramen-archiver -n "__fish_duramen_archiver_needs_command" -f -a "orphans" -d 'List uploaded segments that no manifest names; the branch must not be in use while they are deleted'
complete -c duramen-archiver -n "__fish_duramen_archiver_needs_command" -f -a "expire" -d 'Delete segments that no restore within the window needs, a week after finding them; run it daily'
complete -c duramen-archiver -n "__fish_duramen_archiver_needs_command" -f -a "completions" -d 'Print a completion script for a shell'
complete -c duramen-archiver -n "__fish_duramen_archiver_needs_command" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand run" -l data -d 'The node\'s data directory' -r -F
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand run" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory. Options follow as a query, like `s3://bucket?endpoint=http://127.0.0.1:9000&path_style=true&allow_http=true`' -r
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand run" -l snapshot -d 'Also write a snapshot of every shard'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand run" -l json -d 'Print JSON, one document a line'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand run" -s h -l help -d 'Print help'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand orphans" -l branch -d 'The branch to look at' -r
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand orphans" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory. Options follow as a query, like `s3://bucket?endpoint=http://127.0.0.1:9000&path_style=true&allow_http=true`' -r
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand orphans" -l delete -d 'Delete them; without it nothing is changed'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand orphans" -l json -d 'Print JSON, one document a line'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand orphans" -s h -l help -d 'Print help'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand expire" -l window -d 'How far back restores reach, such as 30d; the archive remembers it' -r
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand expire" -l floor -d 'Move the floor to this instant at once, instead of by at most two days: RFC 3339, or relative as -31d' -r
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand expire" -l lost -d 'Go on without this segment, snapshot or branch file, which is gone for good; the archive remembers it' -r
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand expire" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory. Options follow as a query, like `s3://bucket?endpoint=http://127.0.0.1:9000&path_style=true&allow_http=true`' -r
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand expire" -l delete -d 'Move the floor and delete; without it nothing is changed'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand expire" -l yes -d 'Don\'t ask before the first floor, a shorter window, --floor or --lost'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand expire" -l json -d 'Print JSON, one document a line'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand expire" -s h -l help -d 'Print help'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand completions" -l archive -d 'The archive: s3://bucket/prefix, gs://…, az://…, file:///directory. Options follow as a query, like `s3://bucket?endpoint=http://127.0.0.1:9000&path_style=true&allow_http=true`' -r
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand completions" -l json -d 'Print JSON, one document a line'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand completions" -s h -l help -d 'Print help'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand help; and not __fish_seen_subcommand_from run orphans expire completions help" -f -a "run" -d 'Archive everything in the data directory of a node that is not running, so that `--latest` restores all of it'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand help; and not __fish_seen_subcommand_from run orphans expire completions help" -f -a "orphans" -d 'List uploaded segments that no manifest names; the branch must not be in use while they are deleted'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand help; and not __fish_seen_subcommand_from run orphans expire completions help" -f -a "expire" -d 'Delete segments that no restore within the window needs, a week after finding them; run it daily'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand help; and not __fish_seen_subcommand_from run orphans expire completions help" -f -a "completions" -d 'Print a completion script for a shell'
complete -c duramen-archiver -n "__fish_duramen_archiver_using_subcommand help; and not __fish_seen_subcommand_from run orphans expire completions help" -f -a "help" -d 'Print this message or the help of the given subcommand(s)'
