"""The bugs that the checker must find, each with the steps that reveal it. `tests/planted-bugs/check` plants them.

A name that starts with `rule.` is a switch in a build with failpoints. Any other is a patch in `tests/planted-bugs`.
"""

PLANTED_BUGS = {
    # A Kafka client's view of the past leaves its transactions open.
    "rule.settle_past": ["restart_clients", "kill"],
    # A restore whose shards end at different times keeps a part of a transaction.
    "rule.cut_off_commits": ["lose_all_disks"],
    "first_record": ["restart_clients", "pass_days"],
    "wait_for_archive": ["lose_all_disks"],
    "fsync": ["power_cut"],
}
