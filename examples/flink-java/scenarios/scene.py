"""Runs one scenario with its own coordinator, output directory and sink name, and checks the output."""
import collections
import os
import time

from cluster import TERMINAL_STATES, wait
from coordinator import Proxy, Ratifyd

ROWS = 20_000
EXACTLY_ONCE = "exactly once"


class ScenarioContext:
    def __init__(self, cluster, ratifyd, name):
        self.cluster, self.name, self.jobs, self.notes = cluster, name, [], []
        self.dir = os.path.join(cluster.dir, name)
        self.out, self._slow = os.path.join(self.dir, "out"), os.path.join(self.dir, "slow")
        os.makedirs(self.out)
        open(self._slow, "w").close()
        self.ratifyd = Ratifyd(ratifyd, self.dir, name)
        self.proxy = Proxy(self.ratifyd)

    def submit(self, restore=None, parallelism=2):
        args = {"coordinator": self.proxy.url, "name": self.name, "out": self.out, "count": ROWS, "parallelism": parallelism,
                "checkpoint-ms": 400, "slow-while": self._slow, "token-file": self.ratifyd.token_file}
        self.jobs.append(self.cluster.submit(args, restore))
        return self.jobs[-1]

    def restore(self, parallelism=2):
        """Submits a new job from the newest checkpoint of the latest job that has one."""
        newest = next(c for c in map(self.cluster.newest_checkpoint, reversed(self.jobs)) if c)
        return self.submit(newest, parallelism)

    def files(self):
        return [name for name in os.listdir(self.out) if not name.startswith(".")]

    def wait_for_commits(self, more):
        """Waits until `more` further transactions are published."""
        target = len(self.files()) + more
        wait(lambda: len(self.files()) >= target, "%d more commits of %s" % (more, self.name))

    def inject_and_wait(self, kind, mode, **more):
        fault = self.proxy.fault(kind, mode, **more)
        assert fault.triggered.wait(120), "no %s came to %s" % (kind, mode)
        return fault

    def finish(self, job):
        """Lets the job read the rest of its input at full speed, and asserts that it finishes."""
        os.remove(self._slow)
        state = self.cluster.wait_for_end(job)
        assert state == "FINISHED", "the job is %s: %s" % (state, self.cluster.failure_messages(job))

    def assert_rejected(self, job, expected_error):
        """Asserts that the job fails permanently with `expected_error` in its error. Fails early if the job keeps writing."""
        limit = len(self.files()) + 8
        wait(lambda: self.cluster.state(job) in TERMINAL_STATES or len(self.files()) > limit, "the job to be refused")
        state, cause = self.cluster.state(job), self.cluster.failure_messages(job)
        assert state == "FAILED" and expected_error in cause, "the job is %s, not refused with %s: %s" % (state, expected_error, cause)
        self.notes.append("refused: " + expected_error)

    def assert_occurred(self, description, count):
        """Asserts that the scenario's intended event happened at least once, and adds the count to the result."""
        assert count > 0, "there was no " + description
        self.notes.append("%s: %d" % (description, count))

    def check_output(self):
        rows = collections.Counter()
        for name in self.files():
            with open(os.path.join(self.out, name)) as file:
                rows.update(file.read().splitlines())
        expected = {str(i) for i in range(ROWS)}
        staged = [name for _, _, names in os.walk(os.path.join(self.out, ".staged")) for name in names]
        return {"in": ROWS, "out": sum(rows.values()), "lost": len(expected - rows.keys()), "doubled": sum(rows.values()) - len(rows),
                "strange": len(rows.keys() - expected), "left": len(staged) + len(self.ratifyd.unfinished())}

    def close(self):
        for job in self.jobs:
            try:
                self.cluster.cancel(job)
            except (OSError, TimeoutError):
                pass
        self.proxy.close()
        self.ratifyd.kill()


def run(cluster, ratifyd, scenario, name):
    """Runs a scenario, and returns its row of the result table."""
    start = time.monotonic()
    result = {"scenario": scenario.__doc__}
    context = ScenarioContext(cluster, ratifyd, name)
    try:
        scenario(context)
        result.update(context.check_output())
        wrong = [k for k in ("lost", "doubled", "strange", "left") if result[k]]
        result["verdict"] = "WRONG: " + ", ".join(wrong) if wrong else EXACTLY_ONCE
    except Exception as error:  # The table and the exit code report it. Other scenarios continue.
        result["verdict"] = "FAILED: %s: %s" % (type(error).__name__, error)
    finally:
        context.close()
    result.update({"told": context.notes, "seconds": time.monotonic() - start})
    return result
