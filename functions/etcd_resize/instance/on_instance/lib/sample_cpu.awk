# Sleep repeatedly, and print the largest of three signs of a scarce CPU as a percentage:
#
# - The time by which the sleeps end late, which shows that the whole instance is paused.
# - The steal time, which the hypervisor withholds, for example from an instance without CPU credits.
# - The time for which a thread of etcd is ready to run while other work has the CPU.
#
# The arguments are /proc/uptime, /proc/stat, and the file schedstat of each thread.

# Split the first line of a file into `fields`, and return their number. A thread may have exited.
function read_fields(file,    line) {
    getline line <file
    close(file)
    return split(line, fields)
}

# Return how much a counter has grown since its first reading.
function get_increase(name, value) {
    if (!(name in initial)) initial[name] = value
    return value - initial[name]
}

function record_wait(part, whole) {
    if (whole > 0 && 100 * part / whole > percent) percent = 100 * part / whole
}

function read_counters(    steal, busy, thread) {
    if (!read_fields(ARGV[1])) exit 1
    elapsed = get_increase("uptime", fields[1])
    overslept = elapsed > rounds * interval ? elapsed - rounds * interval : 0
    percent = 0
    record_wait(overslept, elapsed)
    read_fields(ARGV[2])
    steal = get_increase("steal", fields[9]) / TICKS_PER_SECOND
    busy = get_increase("busy", fields[2] + fields[3] + fields[4] + fields[7] + fields[8]) / TICKS_PER_SECOND
    # A few stolen ticks mean nothing on an idle instance.
    record_wait(steal, steal + busy > elapsed ? steal + busy : elapsed)
    for (thread = 3; thread < ARGC; thread++) {
        if (read_fields(ARGV[thread])) record_wait(get_increase(thread, fields[2]) / NANOSECONDS_PER_SECOND, elapsed)
    }
}

BEGIN {
    TICKS_PER_SECOND = 100
    NANOSECONDS_PER_SECOND = 1e9
    read_counters()
    while (rounds < min_rounds || (elapsed < max_seconds && percent >= min_percent)) {
        system("exec sleep " interval)
        rounds++
        read_counters()
    }
    printf "cpu-wait-percent %d\ncpu-pause-milliseconds %d\n", (percent > 100 ? 100 : percent), 1000 * overslept / rounds
}
