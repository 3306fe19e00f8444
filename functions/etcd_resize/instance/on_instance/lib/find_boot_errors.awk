# Print what has failed according to cloud-init's status.json: MODULE/SCRIPT, MODULE or STAGE, one in each line.
#
# The result is public. The text of an error can quote arguments and output, so only names are printed. cloud-init
# writes each key and each error on a line of its own. Its warnings are under another key, "recoverable_errors".

BEGIN {
    MAX_NAME_LENGTH = 40
}

function clean_name(name) {
    gsub(/[^A-Za-z0-9._-]/, "_", name)
    return substr(name, 1, MAX_NAME_LENGTH)
}

# Print the scripts in an error like "Runparts: 2 failures (part-001,runcmd) in 2 attempted commands".
function print_failed_scripts(module, error,    scripts, count, number) {
    sub(/^[^:]*: [0-9]+ failures [(]/, "", error)
    sub(/[)] in [0-9]+ attempted commands.*/, "", error)

    count = split(error, scripts, ",")
    for (number = 1; number <= count; number++)
        print module "/" clean_name(scripts[number])
}

/^ *"(init|init-local|modules-[a-z]+)": [{]$/ {
    split($0, fields, "\"")
    stage = fields[2]
}

/^ *"errors": \[$/ {
    is_in_errors = 1
    next
}

/^ *\]/ {
    is_in_errors = 0
}

# cloud-init records an exit if a reboot interrupts it. It continues in the next boot.
!is_in_errors || /^ *"sys[.]exit[(]/ {
    next
}

# The error of a module is a pair in Python's notation, which begins with the module's name.
/^ *"[(]'[A-Za-z0-9_-]+', / {
    split($0, fields, "'")
    module = clean_name(fields[2])

    if ($0 ~ /^[^,]*, RuntimeError[(]'Runparts: [0-9]+ failures [(].*[)] in [0-9]+ attempted commands/)
        print_failed_scripts(module, $0)
    else
        print module
    next
}

{
    print stage
}
