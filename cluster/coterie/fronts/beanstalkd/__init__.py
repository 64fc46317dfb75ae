"""The front for clients of beanstalkd. It implements the complete protocol.

Source: beanstalkd's protocol.txt, and the server where they differ.

    server.py      the front
    connection.py  one client
    parser.py      bytes to requests
    replies.py     replies to bytes
    stats.py       statistics
    tubes.py       tubes that are in use

Tubes and jobs are native tubes and jobs: all nodes, fronts and the native API share them, with the
same ids, which count from 1 in the whole cluster.

A connection opens a session for its first reservation. When the connection ends, its jobs are ready
again immediately; when its node fails, after ten seconds.

Clients cannot report an error, so releasing or burying a job counts as a failure. In the native API, the job
is then `retrying` during a delay, or `failed`. Closing the connection does not count. Delays continue while the
cluster has no leader, as they do while the original is stopped.

Statistics: these are the same on all nodes: jobs, `current-jobs-*`, `total-jobs`, `job-timeouts`,
`current-waiting`, the list of tubes, and `cmd-delete` and `cmd-pause-tube` of a tube. These are those
of the node that responds: `cmd-*` and connections in `stats`, `current-using` and `current-watching` of
a tube, `pid`, `uptime`, `rusage-*`, `id`, `hostname` and `draining`. There is no binlog: its figures are
0.

Intended differences from the original: the client that has waited longest is served first; of several
jobs that become ready at once, the one with the best priority is delivered first; times are in
milliseconds, and of two jobs due at the same time, the older one is first; a failed put uses no id; a
paused tube exists until it is resumed; a CR without LF is part of the line; jobs from `reserve-job`
always have a TTR (in version 1.12, not if the client has another job). An election, or the failure of a
node, appears as a delay.
"""
