"""Inject the faults that a resize must survive. `make faults` causes each of them for real.

    registry.py          lists all faults
    rows/                defines the faults by subject: how each is caused, and what must hold afterwards
    fault_playground.py  provides a playground whose functions and machines read control files
    world.py             drives one stack in that playground, and writes the control files that break it
    invariants.py        checks what must hold after every fault
    names.py             checks that clients can find the cluster by its DNS names
    checks.py            applies those checks, and gives the cluster time to settle
    runner.py            runs the faults, two at a time
    shards.py            divides the faults among separate runs
    report.py            prints the results and writes result.json
    histories/           combines the same faults and checks with random sequences of updates
    denials/             generates faults that deny each call of the functions once
    inside/              is loaded into the function's process, to kill it and to break its calls to AWS

None of this code is shipped, and nothing in `functions/` depends on it.
"""
