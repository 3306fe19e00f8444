# Read etcd's log, and print two lines of the status.
#
# "fatal-error" is why etcd last exited, unless it has served since. "etcd:" is that error, or else the last message.
# Anybody who reaches the agent can read the status, so neither line may contain the name or the value of a key.

BEGIN {
    MAX_LENGTH = 300
    KEPT_HEAD_LENGTH = 100
    OPTION_ERROR = "^(flag provided but not defined|flag needs an argument|bad flag syntax|invalid (boolean )?value )"
}

# Return a string field of the JSON object in a line, or an empty string.
function get_field(line, name) {
    if (!match(line, "\"" name "\": ?\""))
        return ""
    line = substr(line, RSTART + RLENGTH)
    match(line, /^([^"\\]|\\.)*/)
    return substr(line, 1, RLENGTH)
}

# Return the message of a line without its fields, which can name keys. etcd logs JSON, or text in one of two formats.
function get_message(line, variable) {
    if (line ~ /^[{]/) {
        variable = get_field(line, "environment-variable")
        sub(/=.*/, "", variable)
        return get_field(line, "msg") (variable == "" ? "" : ": " variable)
    }
    sub(/^[0-9][^ ]* (debug|info|warn|error|d?panic|fatal) [^ ]+ /, "", line)
    sub(/ [{]".*/, "", line)
    return line
}

# Remove whatever could be a key. etcd quotes keys, and bolt prints them after the word "key".
function redact(text) {
    if (text ~ OPTION_ERROR)
        return text
    # This error lists the members, whose names can contain anything. The functions wait for its end.
    if (text ~ /^error validating peerURLs.*: member count is unequal$/)
        return "error validating peerURLs: member count is unequal"
    if (!sub(/\\*".*"/, "...", text))
        sub(/\\*".*/, "...", text)
    sub(/[Kk]ey( not found|[:=(]|\[| [0-9a-f][0-9a-f][0-9a-f][0-9a-f]).*/, "key ...", text)
    gsub(/[(]hex[)] ?[0-9a-f]*/, "...", text)
    return text
}

# Make a text safe to send. A long text loses its middle, because the cause is at its end.
function sanitize(text) {
    text = redact(text)
    gsub(/[^ -~]/, "", text)
    if (length(text) <= MAX_LENGTH)
        return text
    return substr(text, 1, KEPT_HEAD_LENGTH) "..." substr(text, length(text) - (MAX_LENGTH - KEPT_HEAD_LENGTH) + 1)
}

function is_logged_as_fatal(line) {
    if (line != "" && line == ENVIRON["CRITICAL_MESSAGE"])
        return 1
    if (line ~ /^[{]/)
        return line ~ /^[{]"level":"(fatal|panic)"/
    return line ~ /^[^ ]+ (fatal|panic) / || line ~ /^[-0-9:. ]* C [|] /
}

# Return whether a line explains an exit, although its level is not fatal. Three of these messages are from data.sh.
function explains_exit(line) {
    return line ~ OPTION_ERROR ||
        line ~ /^(there is no data in|cannot read the data in|this instance is a copy of) / ||
        line ~ /"msg":"failed to verify flags"|etcdmain: error verifying flags/ ||
        line ~ /"msg":"server error","error":"the member has been permanently removed/
}

{ gsub(/\t/, " ") }

/ready to serve/ { cause = "" }

# etcd starts its server only after it has been added, so the errors of its attempts to join are outdated.
/starting (etcd )?server/ && cause ~ /member count is unequal|cannot fetch cluster info/ { cause = "" }

# "execute job failed" only repeats the panic before it.
(is_logged_as_fatal($0) && !/execute job failed/) || explains_exit($0) { cause = $0 }

# Go prints a logged panic once more, but without its error.
/^(panic|fatal error): / {
    panic_message = $0
    gsub(/^[^:]*: | .recovered.*/, "", panic_message)
    if (!index(cause, panic_message))
        cause = $0
}

/[^ ]/ { last_line = $0 }

END {
    line = cause == "" ? last_line : cause
    message = get_message(line)
    error = get_field(line, "error")
    print "etcd: " sanitize(error == "" ? message : error)
    if (cause == "")
        print "fatal-error "
    else if (error == "")
        print "fatal-error " sanitize(message)
    else if (message == "discovery failed")
        # etcd logs nearly every failed start with this message, whatever the reason is.
        print "fatal-error " sanitize(error)
    else
        print "fatal-error " sanitize(message) ": " sanitize(error)
}
