"""Evaluates the results of ``make coverage``."""

import click
from coverage import Coverage, CoverageData

from tests.coverage.plugin import IMPORTS, RESULTS
from tests.coverage.selection import Measurement, select
from tests.tiers import CORE_FILES, LISTS, LISTS_PATH

COLLECTION_SECONDS = 0.15
"""An estimate of the time that the workers need to import one more test file."""


def combined():
    """Return the coverage of all test files together."""
    paths = [str(each.with_name("coverage")) for each in RESULTS.rglob("seconds")]
    if not paths:
        raise click.ClickException("there are no results; run make coverage")
    coverage = Coverage(data_file=None)
    coverage.combine(paths, keep=True)
    return coverage


def read_measurements(branch_lines):
    """Return the measurement of each test file, without the branches that an import takes."""
    numbers = {}

    def branches(directory):
        data = CoverageData(str(directory / "coverage"))
        data.read()
        arcs = ((file, *arc) for file in data.measured_files() for arc in data.arcs(file))
        # An arc from a negative line enters a function, which counts even if it has no branches.
        kept = (arc for arc in arcs if arc[1] < 0 or arc[1] in branch_lines.get(arc[0], ()))
        return frozenset(numbers.setdefault(arc, len(numbers)) for arc in kept)

    imported = frozenset().union(*map(branches, (RESULTS / IMPORTS).iterdir()))
    measurements = {}
    for directory in RESULTS.rglob("test_*.py"):
        seconds = max(0.0, float((directory / "seconds").read_text())) + COLLECTION_SECONDS
        measurements[str(directory.relative_to(RESULTS))] = Measurement(seconds, branches(directory) - imported)
    return measurements


@click.group()
def main():
    """Evaluate the results of "make coverage"."""


@main.command()
def report():
    """Print the total coverage, and write the report for each file."""
    percent = combined().html_report(directory=str(RESULTS / "html"))
    click.echo(f"The tests cover {percent:.1f}% of the lines and branches. See {RESULTS}/html/index.html")


@main.command("select")
@click.argument("percent", type=click.FloatRange(0, 100))
def select_core(percent):
    """Rewrite the selected files in tests/tiers.toml, so that the core takes PERCENT of the measured CPU time."""
    measured = {str(each.relative_to(RESULTS)) for each in RESULTS.rglob("test_*.py")}
    if measured <= CORE_FILES:
        raise click.ClickException("the other test files were not measured; run make coverage TIER=unmarked")
    if missing := sorted(set(LISTS["required"]) - measured):
        raise click.ClickException(f"no unmarked test was measured in the required files {', '.join(missing)}")
    coverage = combined()
    files = coverage.get_data().measured_files()
    measurements = read_measurements({file: coverage.branch_stats(file) for file in files})
    budget_seconds = sum(each.seconds for each in measurements.values()) * percent / 100
    try:
        chosen = select(measurements, LISTS["required"], budget_seconds)
    except ValueError as error:
        raise click.ClickException(str(error)) from error
    head, start, _ = LISTS_PATH.read_text().partition("\nselected = [")
    LISTS_PATH.write_text(head + start + "".join(f'\n    "{name}",' for name in sorted(chosen)) + "\n]\n")
    groups = {"required": LISTS["required"], "core": LISTS["required"] + chosen, "all": measurements}
    for title, names in groups.items():
        seconds = sum(measurements[name].seconds for name in names)
        branches = set().union(*(measurements[name].branches for name in names))
        click.echo(f"{title}: {len(names)} files, {seconds:.0f} s, {len(branches)} branches and functions")


if __name__ == "__main__":
    main()
