"""Print the total of ``make coverage``, and write the report for each file."""

import sys

from coverage import Coverage

from tests.coverage.plugin import RESULTS


def main():
    paths = [str(each / "coverage") for each in RESULTS.rglob("test_*.py")]
    if not paths:
        sys.exit("There are no results. Run 'make coverage'.")
    coverage = Coverage(data_file=None)
    coverage.combine(paths, keep=True)
    percent = coverage.html_report(directory=str(RESULTS / "html"))
    print(f"The tests cover {percent:.1f}% of the lines and branches. See {RESULTS}/html/index.html")


if __name__ == "__main__":
    main()
