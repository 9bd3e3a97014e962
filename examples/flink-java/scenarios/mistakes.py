"""Deliberate bugs to inject into the sink. Each must fail its scenario, which shows that the scenario can detect it."""
import glob
import os
import shutil
import subprocess
import typing

import scenarios


class Mistake(typing.NamedTuple):
    what: str
    scenario: typing.Callable
    file: str
    right: str
    wrong: str


MISTAKES = [
    Mistake("a repeated answer is taken for a commit that is done", scenarios.answer_lost,
            "HandleCommitter.java", ' && decided.path("state").asText().equals("COMMITTED")', ""),
    Mistake("an old checkpoint is not refused", scenarios.old_checkpoint,
            "Takeover.java", "committed > restored.getAsLong()", "committed < 0"),
    Mistake("rows are visible before the decision", scenarios.task_manager_killed,
            "Writer.java", "staged.seal());", "staged.seal());\n        target.show(handle);"),
    Mistake("what the restored checkpoint does not cover is left alone", scenarios.task_manager_killed,
            "Takeover.java", 'prepared.path("checkpointId").asLong() <= restored.getAsLong()', "true"),
    Mistake("a late attempt is taken for another job", scenarios.late_attempt,
            "Refusal.java", "Takeover.ownerPrefix(job)", "job"),
    Mistake("a job fences before it checks for a rewind", scenarios.submitted_twice,
            "Takeover.java", "checkBeforeFencing();", ""),
]


def build(mistake, example, target, directory):
    """Builds the job's jar with one bug injected, and returns its path."""
    shutil.copytree(os.path.join(example, "src/main/java"), os.path.join(directory, "src"))
    path = os.path.join(directory, "src/ratified/flink", mistake.file)
    with open(path) as file:
        text = file.read()
    assert text.count(mistake.right) == 1, "%s has no longer: %s" % (mistake.file, mistake.right)
    with open(path, "w") as file:
        file.write(text.replace(mistake.right, mistake.wrong))
    classes, jar = os.path.join(directory, "classes"), os.path.join(directory, "job.jar")
    sources = glob.glob(os.path.join(directory, "src/**/*.java"), recursive=True)
    subprocess.run(["javac", "--release", "17", "-nowarn", "-cp", os.path.join(target, "lib", "*"), "-d", classes, *sources], check=True)
    subprocess.run(["jar", "--create", "--file", jar, "--main-class", "example.Numbers", "-C", classes, "."], check=True)
    return jar
