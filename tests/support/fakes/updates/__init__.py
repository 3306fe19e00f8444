"""Run whole stack updates on a fake stack, for ``ResizeStateMachine``. `make sequences` runs that with new seeds.

invocations.py  plays Lambda, which retries an event, and can deliver it late or twice
deployment.py   plays CloudFormation, from the event of Settings to the rollback and the cleanup
schedules.py    runs the scheduled functions as the stack's parameters configure them
incidents.py    defines what can happen at any point of an update
generation.py   draws the parameters and the incidents of an update
shrinking.py    reduces a failed sequence to what its failure needs
instrumentation.py
                lets the functions pause, and checks each change of etcd
cluster.py      puts the stack behind the fake account, so that the whole command can run on it
checks.py       checks what users rely on, and lists the exceptions that the manual states
"""
