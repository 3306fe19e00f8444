"""Use etcd through client libraries with their default settings, for ``make bench-clients``.

Each program takes three arguments: its name, the client URLs separated by commas, and the folder of its certificates.
It keeps ``/lease/NAME`` on a lease of 10 seconds, watches ``/tick``, and writes ``/write/NAME``. Each write has a
timeout of 5 seconds, is followed by a pause of 0.2 seconds, and is not repeated by the program.

A program prints one line for each event. The line starts with the Unix time in milliseconds, followed by one of these:

    written          A write has succeeded.
    failed ERROR     A write has failed.
    watched VALUE    The watch has delivered a new value.

To measure another library, add its program here, and its entry to ``bench.libraries.client_libraries.LIBRARIES``.
"""
