"""Runs a real Flink cluster from the jars that Maven has copied. The JobManager and each TaskManager are processes."""
import glob
import json
import os
import subprocess
import time
import urllib.error
import urllib.request

JVM = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-Dorg.slf4j.simpleLogger.showDateTime=true",
       "--add-opens=java.base/java.util=ALL-UNNAMED", "--add-opens=java.base/java.lang=ALL-UNNAMED"]
TERMINAL_STATES = ("FINISHED", "FAILED", "CANCELED")
SETTINGS = {
    "jobmanager.rpc.address": "127.0.0.1",
    "jobmanager.bind-host": "127.0.0.1",
    "jobmanager.execution.failover-strategy": "full",
    "taskmanager.host": "127.0.0.1",
    "taskmanager.bind-host": "127.0.0.1",
    "taskmanager.numberOfTaskSlots": 28,
    # Flink's shell scripts normally derive these resources, but its jars do not include the scripts.
    "taskmanager.cpu.cores": 1,
    "taskmanager.memory.framework.heap.size": "64m",
    "taskmanager.memory.framework.off-heap.size": "64m",
    "taskmanager.memory.task.heap.size": "384m",
    "taskmanager.memory.task.off-heap.size": "0m",
    "taskmanager.memory.managed.size": "16m",
    "taskmanager.memory.network.min": "112m",
    "taskmanager.memory.network.max": "112m",
    "taskmanager.memory.jvm-metaspace.size": "160m",
    "taskmanager.memory.jvm-overhead.min": "64m",
    "taskmanager.memory.jvm-overhead.max": "64m",
    # The processors may be busy with other tests.
    "pekko.startup-timeout": "120 s",
    "rest.address": "127.0.0.1",
    "rest.bind-address": "127.0.0.1",
    # A restart waits for slots, instead of failing repeatedly until some are available.
    "resourcemanager.standalone.start-up-time": 86400000,
    "heartbeat.interval": 500,
    "heartbeat.timeout": 6000,
    "restart-strategy.type": "fixed-delay",
    "restart-strategy.fixed-delay.attempts": 1000,
    "restart-strategy.fixed-delay.delay": "200 ms",
    "execution.checkpointing.externalized-checkpoint-retention": "RETAIN_ON_CANCELLATION",
    "execution.checkpointing.num-retained": 50,
}


def call(method, url, body=None, headers=None):
    data = body if isinstance(body, (bytes, type(None))) else json.dumps(body).encode()
    request = urllib.request.Request(url, method=method, data=data, headers=headers or {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return json.loads(response.read() or b"{}")
    except urllib.error.HTTPError as error:
        error.msg += ": " + error.read().decode()[:2000]
        raise


def wait(condition, description, limit=120, step=0.05):
    """Polls until the condition returns a true value, and returns it. Network errors count as false."""
    end = time.monotonic() + limit
    while time.monotonic() < end:
        try:
            value = condition()
            if value:
                return value
        except (OSError, urllib.error.URLError):
            pass
        time.sleep(step)
    raise TimeoutError("waited %d s for %s" % (limit, description))


SPAWNED = []


def spawn(args, log):
    with open(log, "ab") as out:
        SPAWNED.append(subprocess.Popen(args, stdout=out, stderr=subprocess.STDOUT))
    return SPAWNED[-1]


def kill(process):
    process.kill()
    process.wait()


def kill_all():
    for process in SPAWNED:
        kill(process)


class Cluster:
    def __init__(self, directory, lib, jar, ports):
        self.dir, self.task_managers, self.job_manager = directory, [], None
        self._class_path, self._jar, self._jar_id = os.path.join(lib, "*"), jar, None
        self.rest = "http://127.0.0.1:%d" % ports[0]
        settings = dict(SETTINGS)
        settings.update({"rest.port": ports[0], "jobmanager.rpc.port": ports[1], "blob.server.port": ports[2],
                         "io.tmp.dirs": self._path("tmp"), "execution.checkpointing.dir": "file://" + self._path("checkpoints"),
                         "execution.checkpointing.savepoint-dir": "file://" + self._path("savepoints")})
        with open(os.path.join(self._path("conf"), "config.yaml"), "w") as file:
            file.writelines("%s: %s\n" % setting for setting in settings.items())

    def _path(self, name):
        path = os.path.join(self.dir, name)
        os.makedirs(path, exist_ok=True)
        return path

    def _java(self, heap, main, *args):
        log = os.path.join(self.dir, "%d-%s.log" % (len(SPAWNED), main.rsplit(".", 1)[1]))
        command = ["java", "-Xmx" + heap, *JVM, "-cp", self._class_path, main, "--configDir", self._path("conf"), *args]
        return spawn(command, log)

    def start_job_manager(self):
        main = "org.apache.flink.runtime.entrypoint.StandaloneSessionClusterEntrypoint"
        self.job_manager, self._jar_id = self._java("320m", main, "--executionMode", "cluster"), None

    def start_task_manager(self):
        self.task_managers.append(self._java("448m", "org.apache.flink.runtime.taskexecutor.TaskManagerRunner"))

    def wait_until_ready(self):
        """Waits until all running TaskManagers have registered with the JobManager, then uploads the job's jar."""
        wait(lambda: self._are_running() and self._get("/overview")["taskmanagers"] == len(self.task_managers), "the cluster")
        if not self._jar_id:
            with open(self._jar, "rb") as jar:
                head = b'--cut\r\nContent-Disposition: form-data; name="jarfile"; filename="job.jar"\r\n'
                body = head + b"Content-Type: application/x-java-archive\r\n\r\n" + jar.read() + b"\r\n--cut--\r\n"
            uploaded = call("POST", self.rest + "/jars/upload", body, {"Content-Type": "multipart/form-data; boundary=cut"})
            self._jar_id = os.path.basename(uploaded["filename"])

    def use_jar(self, jar):
        """Uses this jar for all later jobs."""
        self._jar, self._jar_id = jar, None
        self.wait_until_ready()

    def _are_running(self):
        for process in [self.job_manager, *self.task_managers]:
            if process.poll() is not None:
                raise RuntimeError("a process of Flink has ended; its log is in %s" % self.dir)
        return True

    def _get(self, path):
        return call("GET", self.rest + path)

    def submit(self, args, restore=None):
        body = {"programArgsList": [str(a) for name, value in args.items() for a in ("--" + name, value)]}
        if restore:
            body["savepointPath"] = restore
        return call("POST", "%s/jars/%s/run" % (self.rest, self._jar_id), body)["jobid"]

    def state(self, job):
        return self._get("/jobs/" + job)["state"]

    def wait_for_end(self, job):
        wait(lambda: self.state(job) in TERMINAL_STATES, "the end of job " + job, step=0.2)
        return self.state(job)

    def failure_messages(self, job):
        """Returns the job's exception messages, from the outermost to the innermost."""
        entries = self._get("/jobs/%s/exceptions" % job).get("exceptionHistory", {}).get("entries", [])
        return "\n".join(line for e in entries for line in e["stacktrace"].splitlines() if not line.startswith("\t"))

    def cancel(self, job):
        if self.state(job) not in TERMINAL_STATES:
            call("PATCH", "%s/jobs/%s?mode=cancel" % (self.rest, job))
            self.wait_for_end(job)

    def stop(self, job):
        """Stops the job with a savepoint, and returns the savepoint's location."""
        trigger = call("POST", "%s/jobs/%s/stop" % (self.rest, job), {"drain": False})["request-id"]
        status = wait(lambda: (s := self._get("/jobs/%s/savepoints/%s" % (job, trigger)))["status"]["id"] == "COMPLETED" and s, "the savepoint")
        return status["operation"]["location"]

    def newest_checkpoint(self, job):
        """Finds the job's newest checkpoint on disk, as an operator would, because the JobManager may be gone."""
        found = glob.glob(os.path.join(self.dir, "checkpoints", job, "chk-*", "_metadata"))
        return max((os.path.dirname(path) for path in found), key=lambda path: int(path.rsplit("-", 1)[1]), default=None)
