"""``callfs redundancy``: checks that every file meets its target."""

import sys

import click
import msgspec

from callfs.cli.connect import FAILURE_STATUS, connect, run_or_exit, url_option
from callfs.cli.files.common import json_option, print_json, printable
from callfs.cli.json_report import json_report
from callfs.cli.options import config_option, config_path, load_configuration
from callfs.cli.polling import poll
from callfs.cli.quantities import Duration
from callfs.cli.redundancy.each_node import post_to_nodes
from callfs.cli.redundancy.report import OTHER_CONDITIONS, ROUTES, fetch_status, gaps, render, with_alarms
from callfs.cli.verbs import VerbGroup
from callfs.config.schema import Config
from callfs.jobs.health.redundancy import FILE_PROBLEMS

PAGE_SIZE = 500


@click.group(cls=VerbGroup)
@config_option
def redundancy() -> None:
    """Check that files survive the loss of a node or zone."""


@redundancy.command("status")
@config_option
@url_option
@click.option("--wait", type=Duration("0", "10000y"), default=0, help="Wait up to this long for repairs.")
@click.option("--all", "count_all", is_flag=True, help="Also count intentional single copies. This can be slow.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def status_command(url: str | None, wait: int, count_all: bool, as_json: bool) -> None:
    """
    Probe the nodes, and count the files that are lost or have less redundancy than their target.

    Damage counts once a read or the scrubber has found it. Critical alarms, such as a degraded array, count too.

    Exit status: 0 if every file meets its target, 1 on failure, if problems were found or if the assessment is
    incomplete, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        client = connect(config, url)
        status = poll(lambda: fetch_status(client, count_all), lambda each: each["state"] == "ok", wait)
        status = with_alarms(client, status)  # repair cannot clear these, so they are not waited for
        click.echo(
            msgspec.json.format(msgspec.json.encode(status)) if as_json else "\n".join(render(status, config))
        )
        if status["state"] != "ok":
            sys.exit(FAILURE_STATUS)

    run_or_exit("redundancy status", job)


@redundancy.command("list")
@config_option
@url_option
@click.option(
    "--condition",
    "conditions",
    type=click.Choice([*FILE_PROBLEMS, *OTHER_CONDITIONS]),
    multiple=True,
    help="List the files in this condition. Repeatable. Defaults to all but moving and single_copy.",
)
@click.option("--limit", type=click.IntRange(1), help="Stop after this many files.")
@json_option
def list_command(url: str | None, conditions: tuple[str, ...], limit: int | None, as_json: bool) -> None:
    """
    Print the path of each file that does not meet its target, and the reason.

    Exit status: 0 if no listed file has a problem, 1 on failure, if one has or if the assessment is incomplete, 2
    on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config

    def job() -> None:
        client, remaining = connect(config, url), limit or sys.maxsize
        request = {"conditions": conditions or tuple(FILE_PROBLEMS), "after": ""}
        has_problem, incomplete = False, dict[str, None]()
        while request["after"] is not None and remaining:
            page = client.post(f"{ROUTES}/files", request | {"limit": min(remaining, PAGE_SIZE)})
            for file in page["files"]:
                has_problem |= not FILE_PROBLEMS.keys().isdisjoint(file["conditions"])
                if as_json:
                    print_json(**file)
                else:
                    click.echo(printable(f"{file['path']}: {', '.join(file['conditions'])}: {file['reason']}"))
            incomplete |= dict.fromkeys(gaps(page))
            request["after"], remaining = page["after"], remaining - len(page["files"])
        for line in incomplete:
            click.echo(line, err=True)
        if has_problem or incomplete:
            sys.exit(FAILURE_STATUS)

    run_or_exit("redundancy list", job)


@redundancy.command("scrub")
@config_option
@url_option
@json_report()
def scrub_command(url: str | None) -> None:
    """
    Make every node check its disk now, instead of at the next scheduled time.

    Each node looks for missing blobs, and verifies all others at erasure.scrub_rate. The command does not wait;
    'callfs redundancy status' shows the damage as it is found.

    A node first completes its current pass, and logs scrub_finished after each. A diskless node scrubs only if it
    is the one that maintains the bucket.

    Exit status: 0 if all nodes have started, 1 on failure, 2 on a usage or configuration error.
    """
    config: Config = load_configuration(config_path()).config
    run_or_exit(
        "redundancy scrub", lambda: post_to_nodes(config, connect(config, url), f"{ROUTES}/scrub", "scrubbing")
    )
