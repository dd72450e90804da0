"""Saves a picture of a running dashboard as NAME.png in SCREENSHOTS: the graph, and the first problem's details.

drill_screenshot.py URL NAME
"""

import sys

from dashboard_page import laptop_browser


def main(url: str, name: str) -> None:
    with laptop_browser() as page:
        page.open(url)
        page.expect("#summary", r"\S")
        if page.text("#summary .chip"):
            page.click("#summary .chip")
            page.expect(".problem", r"\S")
        page.screenshot(name)


if __name__ == "__main__":
    main(*sys.argv[1:])
