"""Records client histories and checks them for linearizability and exactly-once execution.

No I/O. The simulator, the chaos tests and the Maelstrom runner share this `Recorder` and these checkers.

Record each operation, and check them all at the end:

    recorder = Recorder(time.monotonic)
    operation = recorder.begin("client 1", "write", "key", 5)
    recorder.ok(operation)
    print(explain(check(recorder.operations, Register())))
"""
