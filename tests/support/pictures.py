"""Regenerates the dashboard screenshots in the documentation: ``python -m tests.support.pictures``."""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from example_app import create_app
from example_app.demo import night
from flask_jobs.cli.dashboard import private_app
from tests.support.browsers import find_chromium, running_chromium, served

FOLDER = Path(__file__).parents[2] / "docs" / "pictures"

# File name -> page, viewport width, viewport height and colour scheme.
PICTURES = {
    "overview": ("", 1080, 940, "light"),
    "failures": ("failures", 1080, 438, "light"),
    "phone": ("", 360, 640, "dark"),
}


def main() -> int:
    """Run the example shop's failure scenario, and take the screenshots."""
    program = find_chromium()
    if program is None:
        print("There is no Chromium. Debian has it: apt-get install chromium", file=sys.stderr)
        return 1
    with tempfile.TemporaryDirectory() as folder:
        app = create_app({"SHOP_FOLDER": folder, "JOBS_CONNECTIONS": {"database": {"keep_finished": 86_400}}})
        night.play(app)
        dashboard = private_app(app.extensions["flask_jobs"], "key")
        dashboard.name = "shop"
        with served(dashboard) as address, running_chromium(program) as browser:
            for name, (path, width, height, colours) in PICTURES.items():
                page = browser.new_page(
                    viewport={"width": width, "height": height}, color_scheme=colours, device_scale_factor=1.25
                )
                page.goto(f"{address}/?key=key")
                page.goto(f"{address}/{path}")
                page.wait_for_selector("[data-count]:not(:empty)")
                page.screenshot(path=FOLDER / f"{name}.png")
                page.close()
    return 0


if __name__ == "__main__":
    sys.exit(main())
