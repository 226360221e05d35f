"""A gRPC client with one channel and no retries. Each line names a method of ``Calls``."""

import queue
import sys

import grpc


class Calls:
    def __init__(self, target):
        self.channel = grpc.insecure_channel(target, [("grpc.enable_retries", 0)])
        self.outgoing, self.stream = queue.Queue(), None

    def echo(self, size):
        message = b"x" * int(size)
        reply, call = self.channel.unary_unary("/Shop/Echo").with_call(message, metadata=[("trace-bin", b"\0\xff")])
        return len(reply), dict(call.trailing_metadata())["trace-bin"].hex()

    def call(self, method):
        return (self.channel.unary_unary(f"/Shop/{method}")(b"", timeout=3600).decode(),)

    def say(self, word):
        self.stream = self.stream or self.channel.stream_stream("/Shop/Chat")(iter(self.outgoing.get, None))
        self.outgoing.put(word.encode())
        return (next(self.stream).decode(),)

    def finish(self):
        self.outgoing.put(None)
        stream, self.stream = self.stream, None
        return *map(bytes.decode, stream), stream.code().name


if __name__ == "__main__":
    calls = Calls(sys.argv[1])
    for name, *arguments in map(str.split, sys.stdin):
        try:
            print(*getattr(calls, name)(*arguments), flush=True)
        except grpc.RpcError as error:
            print(error.code().name, error.details(), flush=True)
