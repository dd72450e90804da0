"""Runs the lines of sequences.py with redis-py. The arguments are the port and the protocol version."""

import sys

import redis

client = redis.Redis("127.0.0.1", int(sys.argv[1]), protocol=int(sys.argv[2]), client_name="test", socket_timeout=30)
for line in sys.stdin:
    mode, *commands = line.removesuffix("\n").split("|")
    if mode == "scan":
        print(sorted(set(client.scan_iter(commands[0], 1000))))
        continue
    pipeline = client.pipeline(transaction=mode == "multi")
    for command in commands:
        options = {"SET": {"get": True}, "ZADD": {"as_score": True}}.get(command.split(" ")[0], {})
        pipeline.execute_command(*command.split(" "), **options)
    print([str(reply) for reply in pipeline.execute(raise_on_error=False)])
