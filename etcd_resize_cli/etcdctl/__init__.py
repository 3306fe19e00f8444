"""Run the user's own etcdctl outside the VPC, and relay its calls through the stack's proxy function.

etcdctl connects to Unix sockets of this process. Each call then becomes one invocation of the proxy function, whose
module ``proxy.relay`` forwards it to a member.

    arguments    find etcdctl's command, and refuse what cannot work through the relay
    process      run etcdctl, with its environment and its signals
    sockets      serve gRPC on the Unix sockets; only this module imports grpcio
    relay        choose a member for each call, and make sure that no write is repeated
    advice       say what to do about a failed call
    members      find the members of a stack
"""
