"""Stands in for the runners of GitHub and GitLab, for the tests in ci.rs.

ci_runner.py action [INPUT=VALUE]...   runs the shell step of deploy/action.yml
ci_runner.py gitlab JOB [NAME=VALUE]...   runs a job of the manual's pipeline, with other values of its variables
ci_runner.py workflows DIRECTORY   writes the manual's workflow and the Action's steps as files for actionlint
"""

import os
import re
import subprocess
import sys
from pathlib import Path
from string import Template
from typing import Any

import yaml  # type: ignore[import-untyped, unused-ignore]

ROOT = Path(__file__).resolve().parents[3]
ACTION = yaml.safe_load((ROOT / "deploy/action.yml").read_text())
WORKFLOW, PIPELINE = re.findall(r"```yaml\n(.*?)```", (ROOT / "docs/ci.md").read_text(), re.DOTALL)


def parse_settings(arguments: list[str]) -> dict[str, str]:
    return dict(argument.split("=", 1) for argument in arguments)


def run_action(inputs: dict[str, str]) -> int:
    values = {"github.action_repository": ""}
    for name, declaration in ACTION["inputs"].items():
        values[f"inputs.{name}"] = inputs.pop(name, declaration.get("default", ""))
    assert not inputs, f"the Action has no inputs {list(inputs)}"

    def evaluate(text: str) -> str:
        return re.sub(r"\$\{\{ (\S+) \}\}", lambda expression: values[expression[1]], text)

    (step,) = (step for step in ACTION["runs"]["steps"] if "run" in step)
    environment = dict(os.environ, GITHUB_ACTION_PATH=str(ROOT / "deploy"))
    for name, value in step["env"].items():
        environment[name] = evaluate(value)
    return subprocess.call(["bash", "-eo", "pipefail", "-c", evaluate(step["run"])], env=environment)


def run_gitlab_job(name: str, variables: dict[str, str]) -> int:
    pipeline = yaml.safe_load(PIPELINE)
    job = pipeline[pipeline[name]["extends"]] | pipeline[name]
    environment = dict(os.environ, CI_PROJECT_DIR=os.getcwd())
    for variable, value in job["variables"].items():
        environment[variable] = Template(value).substitute(environment)
    script = "\n".join(job["before_script"] + job["script"])
    return subprocess.call(["bash", "-eo", "pipefail", "-c", script], env=environment | variables)


def write_workflows(directory: Path) -> None:
    """actionlint reads no composite action, so its steps become those of a workflow with the same inputs."""
    workflow, count = re.subn(r"OWNER/muster/deploy@\S+", "./deploy", WORKFLOW)
    assert count == 1, "the manual's workflow does not use the Action"
    (directory / "manual.yml").write_text(workflow)
    steps: dict[str, Any] = {
        "on": {"workflow_call": {"inputs": {name: {"type": "string"} for name in ACTION["inputs"]}}},
        "jobs": {"action": {"runs-on": "ubuntu-24.04", "steps": ACTION["runs"]["steps"]}},
    }
    (directory / "action.yml").write_text(yaml.safe_dump(steps))


match sys.argv[1:]:
    case ["action", *settings]:
        sys.exit(run_action(parse_settings(settings)))
    case ["gitlab", job_name, *settings]:
        sys.exit(run_gitlab_job(job_name, parse_settings(settings)))
    case ["workflows", path]:
        write_workflows(Path(path))
    case _:
        sys.exit(__doc__)
