"""Checks a page with axe-core."""

from tests.support.npm import package_file

# Without preload, axe does not fetch the style sheets, which the content security policy would report.
_RUN = """async (more) => (await axe.run({ ...more, preload: false, resultTypes: ["violations"] })).violations
    .filter(({ impact }) => impact === "serious" || impact === "critical")
    .flatMap(({ id, nodes }) => nodes.map(({ html, failureSummary }) => `${id}: ${html}: ${failureSummary}`))"""
# The results of these rules would be ignored.
_DISABLE_LESSER_RULES = """() => axe.configure({ rules: axe._audit.rules
    .filter(({ impact }) => impact === "minor" || impact === "moderate")
    .map(({ id }) => ({ id, enabled: false })) })"""
_TOO_WIDE = """() => [document.documentElement, ...document.querySelectorAll("main, dialog > .content")]
    .filter((each) => each.scrollWidth > each.clientWidth).map((each) => each.tagName)"""


def assert_accessible(page, schemes=("dark", "light")):
    """Assert that the page has no serious violation in these color schemes, and does not scroll sideways."""
    if not page.evaluate("'axe' in window"):
        page.evaluate(package_file("axe-core", "4.14.2", "axe.min.js").read_text())
        page.evaluate(_DISABLE_LESSER_RULES)
    for scheme in schemes:
        # The schemes differ only in their colors.
        options = {"runOnly": ["color-contrast", "link-in-text-block"]} if scheme == "dark" else {}
        page.emulate_media(color_scheme=scheme)
        violations = page.evaluate(_RUN, options)
        assert not violations, "\n".join([f"in {scheme} mode:", *violations])
    page.emulate_media(color_scheme="light")
    assert not page.evaluate(_TOO_WIDE), "the page scrolls sideways"
