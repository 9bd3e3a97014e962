"""Deliberate bugs to inject into the sink. Each must fail its scenario, which shows that the scenario can detect it."""
import glob
import os
import shutil
import subprocess
import typing

import scenarios


class InjectedBug(typing.NamedTuple):
    description: str
    scenario: typing.Callable
    file: str
    original: str
    replacement: str


INJECTED_BUGS = [
    InjectedBug("a repeated answer is taken for a commit that is done", scenarios.response_lost,
            "HandleCommitter.java", ' && decided.path("state").asText().equals("COMMITTED")', ""),
    InjectedBug("an old checkpoint is not refused", scenarios.old_checkpoint,
            "Takeover.java", "committed > restored.getAsLong()", "committed < 0"),
    InjectedBug("rows are visible before the decision", scenarios.task_manager_killed,
            "Writer.java", "staged.seal());", "staged.seal());\n        target.show(handle);"),
    InjectedBug("what the restored checkpoint does not cover is left alone", scenarios.task_manager_killed,
            "Takeover.java", 'prepared.path("checkpointId").asLong() <= restored.getAsLong()', "true"),
    InjectedBug("a late attempt is taken for another job", scenarios.late_attempt,
            "Rejection.java", "Takeover.ownerPrefix(job)", "job"),
    InjectedBug("a job fences before it checks for a rewind", scenarios.submitted_twice,
            "Takeover.java", "checkBeforeFencing();", ""),
]


def build(bug, example, target, directory):
    """Builds the job's jar with one bug injected, and returns its path."""
    shutil.copytree(os.path.join(example, "src/main/java"), os.path.join(directory, "src"))
    path = os.path.join(directory, "src/ratified/flink", bug.file)
    with open(path) as file:
        text = file.read()
    assert text.count(bug.original) == 1, "%s has no longer: %s" % (bug.file, bug.original)
    with open(path, "w") as file:
        file.write(text.replace(bug.original, bug.replacement))
    classes, jar = os.path.join(directory, "classes"), os.path.join(directory, "job.jar")
    sources = glob.glob(os.path.join(directory, "src/**/*.java"), recursive=True)
    subprocess.run(["javac", "--release", "17", "-nowarn", "-cp", os.path.join(target, "lib", "*"), "-d", classes, *sources], check=True)
    subprocess.run(["jar", "--create", "--file", jar, "--main-class", "example.Numbers", "-C", classes, "."], check=True)
    return jar
