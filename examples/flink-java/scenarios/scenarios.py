"""The fault scenarios. Each gets a ScenarioContext from scene.py, and its docstring is its label in the results."""
import os
import shutil
import signal
import time

from cluster import kill, wait


def plain(s):
    "nothing is broken"
    job = s.submit()
    s.wait_for_commits(4)
    s.finish(job)


def coordinator_killed(s):
    "coordinator killed in the middle of a commit, three times"
    job = s.submit()
    for milliseconds in (0, 1, 3):
        s.inject_and_wait("commit", "kill", times=1, seconds=milliseconds / 1000)
        s.ratifyd.process.wait()
        s.ratifyd.start()
        s.wait_for_commits(1)
    s.finish(job)


def response_lost(s):
    "the answers to commits are lost"
    job = s.submit()
    s.wait_for_commits(1)
    s.inject_and_wait("commit", "lose-answer", times=3)
    s.wait_for_commits(4)
    s.finish(job)
    s.assert_occurred("commits told again", s.proxy.count(kind="commit", replayed=True))


def rescaled(s):
    "cancelled with commits under way, restored with another parallelism: 2, 3, 1"
    job = s.submit()
    for parallelism in (3, 1):
        s.wait_for_commits(4)
        s.inject_and_wait("commit", "lose")
        s.cluster.cancel(job)
        s.proxy.clear_faults()
        job = s.restore(parallelism)
    s.wait_for_commits(1)
    s.finish(job)


def savepoint(s):
    "stopped with a savepoint, and restored from it"
    job = s.submit()
    s.wait_for_commits(4)
    s.finish(s.submit(s.cluster.stop(job)))


def old_checkpoint(s):
    "an old checkpoint is restored: refused; then the newest one"
    job = s.submit()
    s.wait_for_commits(2)
    old = wait(lambda: s.cluster.newest_checkpoint(job), "a checkpoint")
    s.wait_for_commits(4)
    s.cluster.cancel(job)
    s.assert_rejected(s.submit(old), "would be written twice")
    s.finish(s.restore())


def late_attempt(s):
    "a late attempt of the same job takes the client: the job restarts"
    job = s.submit()
    s.wait_for_commits(2)
    client = s.ratifyd.clients()[0]
    s.ratifyd.open(client["clientName"], client["owner"])
    wait(s.proxy.fenced_count, "a fenced request")
    s.finish(job)
    s.assert_occurred("requests fenced", s.proxy.fenced_count())


def submitted_twice(s):
    "a running job is submitted again, without a checkpoint and from an old one: both rejected, the first continues"
    job = s.submit()
    s.wait_for_commits(2)
    old = wait(lambda: s.cluster.newest_checkpoint(job), "a checkpoint")
    s.wait_for_commits(6)
    for checkpoint in (None, old):
        duplicate = s.submit(checkpoint)
        state = s.cluster.wait_for_end(duplicate)
        assert state == "FAILED" and "would be written twice" in s.cluster.failure_messages(duplicate), s.cluster.failure_messages(duplicate)
        owners = [client["owner"] for client in s.ratifyd.clients()]
        assert all(job in owner for owner in owners), "the rejected job took a client: %s" % owners
    s.finish(job)


def coordinator_away(s):
    "coordinator away for longer than five checkpoint intervals"
    job = s.submit()
    s.wait_for_commits(2)
    s.ratifyd.kill()
    time.sleep(2.5)
    s.ratifyd.start()
    s.finish(job)
    s.assert_occurred("calls that nobody answered", s.proxy.count(status=None))


def late_and_repeated(s):
    "every call comes twice, the second time after later checkpoints"
    s.proxy.fault("any", "twice", seconds=1.2)
    job = s.submit()
    wait(lambda: s.proxy.count(kind="commit", replayed=True) >= 4, "commits that come again")
    s.finish(job)
    s.assert_occurred("commits told again", s.proxy.count(kind="commit", replayed=True))


def store_lost(s):
    "coordinator started with an empty store: refused; then with its own one again"
    job = s.submit()
    s.wait_for_commits(4)
    s.ratifyd.kill()
    os.rename(s.ratifyd.data, s.ratifyd.data + ".kept")
    s.ratifyd.start()
    s.assert_rejected(job, "STORE_CHANGED")
    s.assert_rejected(s.restore(), "CLIENT_NOT_FOUND")
    s.ratifyd.kill()
    shutil.rmtree(s.ratifyd.data)
    os.rename(s.ratifyd.data + ".kept", s.ratifyd.data)
    s.ratifyd.start()
    s.finish(s.restore())


def store_restored(s):
    "coordinator's store lost, an older copy restored and accepted"
    job = s.submit()
    s.wait_for_commits(2)
    s.ratifyd.kill()
    copy = s.ratifyd.data + ".copy"
    shutil.copytree(s.ratifyd.data, copy)
    s.ratifyd.start()
    s.wait_for_commits(4)
    savepoint = s.cluster.stop(job)
    s.ratifyd.kill()
    shutil.rmtree(s.ratifyd.data)
    s.ratifyd.restore(copy)
    s.ratifyd.start()
    for subtask in (0, 1):
        s.ratifyd.accept("%s.%d" % (s.name, subtask))
    s.finish(s.submit(savepoint))
    s.assert_occurred("commits that only the output could tell of", s.proxy.count(kind="commit", code="OUTCOME_EXPIRED"))


def task_manager_killed(s):
    "TaskManager killed between pre-commit and notification"
    job = s.submit()
    s.wait_for_commits(4)
    s.cluster.start_task_manager()
    s.cluster.wait_until_ready()
    s.inject_and_wait("prepare", "hold-answer")
    kill(s.cluster.task_managers.pop(0))
    s.proxy.clear_faults()
    s.finish(job)
    s.assert_occurred("prepared, then aborted", s.proxy.count(kind="abort", state="ABORTING"))


def task_manager_frozen(s):
    "TaskManager frozen with a call on its way, and woken when another one has taken over"
    job = s.submit()
    s.wait_for_commits(4)
    s.cluster.start_task_manager()
    s.cluster.wait_until_ready()
    opened = s.proxy.count(kind="open", status=200)
    held = s.inject_and_wait("begin", "hold", times=1)
    frozen = s.cluster.task_managers.pop(0)
    frozen.send_signal(signal.SIGSTOP)
    try:
        wait(lambda: s.proxy.count(kind="open", status=200) >= opened + 2, "the next owner")
        s.wait_for_commits(2)
        held.release.set()
        frozen.send_signal(signal.SIGCONT)
        wait(s.proxy.fenced_count, "a call that is fenced")
        s.finish(job)
    finally:
        kill(frozen)
    s.assert_occurred("calls fenced", s.proxy.fenced_count())


def job_manager_killed(s):
    "JobManager killed with commits under way; a new job from the newest checkpoint"
    s.submit()
    s.wait_for_commits(4)
    s.inject_and_wait("commit", "lose-answer")
    kill(s.cluster.job_manager)
    s.cluster.start_job_manager()
    s.proxy.clear_faults()
    s.cluster.wait_until_ready()
    s.finish(s.restore())


# These do not disturb the Flink cluster and mostly wait, so they run concurrently.
CONCURRENT = [plain, coordinator_killed, response_lost, rescaled, savepoint, old_checkpoint, coordinator_away, late_and_repeated, store_lost,
            store_restored, late_attempt, submitted_twice]
SEQUENTIAL = [task_manager_killed, task_manager_frozen, job_manager_killed]
