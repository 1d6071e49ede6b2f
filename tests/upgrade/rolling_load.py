"""Runs workloads while nodes stop and start, and records every failure.

The load calls each server that is in service: from its first "ready" until the test sends it SIGTERM or SIGKILL.
One kind of failure is excused: the call went to a server that got one of these signals before the call ended.
Its workload then gives up the round, because the outcome is unknown.

Nothing else is excused, not even while a killed leader is replaced. The other nodes must serve from their leases,
and hold each change until the next leader commits it. Such calls are slow, but must meet their deadline.
"""

import collections
import contextlib
import dataclasses
import itertools
import random
import threading
import time
import traceback
from collections.abc import Callable

from rolling_clients import AwsClient, CallFailed, GrpcClient
from support import wait_until

# Six unoptimised nodes share the machine, and lose their leases if it is overloaded.
PAUSE_SECONDS = 0.15
FAILURES_MAX = 20


@contextlib.contextmanager
def unless_signalled(excused):
    """Ends the block without an error, if a call fails whose server has got a signal."""
    try:
        yield
    except CallFailed as error:
        if error.server.in_service:
            raise
        excused.append(str(error))


@dataclasses.dataclass
class Workload:
    name: str
    run_round: Callable[[], None]
    started: int = 0
    # The number of the last round that ran to its end.
    completed: int = 0


class Load:
    """A context manager. At its end it fails if a call or a check has failed."""

    def __init__(self):
        self.failures, self.excused = [], []
        self._step, self._start = "the start", time.monotonic()
        self._workloads, self._threads = [], []
        self._stopping = threading.Event()
        self._clients, self._clients_lock = {}, threading.Lock()
        self._kept = collections.defaultdict(list)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()
        for client in self._clients.values():
            client.close()
        rounds = sum(workload.started for workload in self._workloads)
        print(f"{rounds} rounds; {len(self.excused)} excused calls", *self.excused, sep="\n  ")
        first_failures = "\n".join(self.failures[:FAILURES_MAX])
        assert not self.failures, f"{len(self.failures)} failures; the first are:\n{first_failures}"

    def add(self, region, *rounds):
        """Starts a thread that runs these rounds of calls in turn."""
        workloads = [Workload(f"{run_round.__name__} of {region.name}", run_round) for run_round in rounds]
        self._workloads += workloads
        self._threads.append(threading.Thread(target=self._work, args=[workloads]))
        self._threads[-1].start()

    def stop(self):
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def step(self, description):
        """Names what the test does next, for the reports of failures."""
        self._step = description
        print(f"{self._time()} {description}", flush=True)

    def wait_for_rounds(self):
        """Waits until every workload has begun and completed a round."""
        marks = [(workload, workload.started) for workload in self._workloads]

        def are_completed():
            assert len(self.failures) < FAILURES_MAX, "too many calls have failed"
            return all(workload.completed > started for workload, started in marks)

        wait_until(are_completed)

    def client(self, server, protocol=None):
        """Returns a client of the Region's `app`, by default of a random protocol."""
        region = server.node.region
        protocol = protocol or random.choice([GrpcClient, AwsClient])
        return self._cached(protocol, server, region.app if protocol is GrpcClient else region.access_key, "app")

    def any_client(self, region, protocol=None):
        return self.client(random.choice(region.servers()), protocol)

    def operator(self, server):
        return self._cached(GrpcClient, server, server.node.region.operator, "operator")

    def check(self, region, check):
        """Runs `check(server)` for each server in service, at once and without a second attempt."""
        servers = region.servers()
        for server in random.sample(servers, len(servers)):
            with unless_signalled(self.excused):
                check(server)

    def keep(self, region, check):
        """Like `check`, for a result that must hold forever."""
        self.check(region, check)
        self._kept[region].append(check)

    def check_kept(self, region, times):
        """Checks that no acknowledged change is lost. Each result is read on `times` different servers."""
        kept = list(self._kept[region])
        assert kept
        self.step(f"{region.name}: check {len(kept)} earlier results")
        for check in kept:
            for server in random.sample(region.servers(), times):
                with self._recording("an earlier result"):
                    check(server)

    def _cached(self, protocol, server, credentials, caller):
        with self._clients_lock:
            if (protocol, server, caller) not in self._clients:
                self._clients[protocol, server, caller] = protocol(server, credentials)
            return self._clients[protocol, server, caller]

    def _work(self, workloads):
        for workload in itertools.cycle(workloads):
            if self._stopping.wait(PAUSE_SECONDS):
                return
            workload.started += 1
            with self._recording(workload.name), unless_signalled(self.excused):
                workload.run_round()
                workload.completed = workload.started

    @contextlib.contextmanager
    def _recording(self, name):
        try:
            yield
        except Exception as error:  # noqa: BLE001 - the test reports it at its end
            details = error if isinstance(error, CallFailed) else traceback.format_exc()
            self.failures.append(f"{self._time()} {name}, during '{self._step}': {details}")
            print(self.failures[-1], flush=True)

    def _time(self):
        """Returns the time as in the logs of nodes, and the seconds since the start."""
        return f"{time.strftime('%H:%M:%S', time.gmtime())} {time.monotonic() - self._start:5.1f}"
