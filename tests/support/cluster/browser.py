"""Opens the live page of a real cluster in headless Chromium."""

from __future__ import annotations

import base64
import json
import os
import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from selenium.webdriver import Chrome, ChromeOptions, ChromeService

from tests.support.cluster.harness import HOST, Cluster, eventually, free_ports

CHROMIUM = shutil.which("chromium")
CHROMEDRIVER = shutil.which("chromedriver")
FLAGS = (
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
)
WAIT_S = 30.0


class HttpCluster(Cluster):
    """A cluster in which every node has an HTTP port."""

    def __init__(self, directory: Path, ids: Iterable[str] = "ABC", options: Mapping[str, object] | None = None):
        super().__init__(directory, ids, options)
        self.http_ports = dict(zip(self.ids, free_ports(len(self.ids)), strict=True))

    def command(self, id: str, **options: object) -> list[str]:
        return super().command(id, http=f"{HOST}:{self.http_ports[id]}", **options)

    def url(self, id: str) -> str:
        return f"http://{HOST}:{self.http_ports[id]}/"


class Browser:
    """One Chromium window."""

    def __init__(self) -> None:
        options = ChromeOptions()
        options.binary_location = str(CHROMIUM)  # With both paths given, Selenium does not look for a download.
        for flag in (*FLAGS, *(["--no-sandbox"] if os.geteuid() == 0 else [])):
            options.add_argument(flag)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
        self.driver = Chrome(options, ChromeService(executable_path=CHROMEDRIVER))

    def close(self) -> None:
        self.driver.quit()

    def reset(self) -> None:
        """Leave the page, and forget its messages and requests."""
        self.driver.get("about:blank")
        self.emulate()
        self.console()
        self.requests()

    def emulate(self, width: int = 1000, scheme: str = "light", scale: float = 1, motion: str = "reduce") -> None:
        """By default nothing is animated, so an element is in its final place as soon as its text is."""
        metrics = {"width": width, "height": 600, "deviceScaleFactor": scale, "mobile": False}
        features = {"prefers-color-scheme": scheme, "prefers-reduced-motion": motion}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
        self.driver.execute_cdp_cmd("Emulation.setScrollbarsHidden", {"hidden": True})
        self.driver.execute_cdp_cmd(
            "Emulation.setEmulatedMedia", {"features": [{"name": k, "value": v} for k, v in features.items()]}
        )

    def open(self, url: str) -> None:
        self.driver.get(url)

    def run(self, script: str, *arguments: object) -> Any:
        return self.driver.execute_script(script, *arguments)

    def texts(self, selector: str) -> list[str]:
        """Return the text of each visible element that matches."""
        elements = "[...document.querySelectorAll(arguments[0])].filter((each) => each.checkVisibility())"
        return list(self.run(f"return {elements}.map((each) => each.textContent)", selector))

    def text(self, selector: str) -> str:
        return "\n".join(self.texts(selector))

    def box(self, selector: str) -> dict[str, float]:
        return dict(self.run("return document.querySelector(arguments[0]).getBoundingClientRect().toJSON()", selector))

    def wait_for(self, selector: str, text: str) -> None:
        """Wait until a visible element that matches contains the text."""
        try:
            eventually(lambda: text in self.text(selector), f"{selector} shows {text!r}", WAIT_S, poll_s=0.1)
        except AssertionError as error:
            error.add_note(self.run("return document.body.innerText") + f"\nConsole: {self.console()}")
            raise

    def console(self) -> list[str]:
        """Return the console messages since the last call, including failed requests and policy violations."""
        return [entry["message"] for entry in self.driver.get_log("browser")]

    def requests(self) -> list[str]:
        """Return the URLs that were requested since the last call."""
        events = [json.loads(entry["message"])["message"] for entry in self.driver.get_log("performance")]
        return [event["params"]["request"]["url"] for event in events if event["method"] == "Network.requestWillBeSent"]

    def screenshot(self) -> bytes:
        """Return a PNG of the whole page."""
        size = self.box("html")
        clip = {"x": 0, "y": 0, "width": size["width"], "height": size["height"], "scale": 1}
        shot = self.driver.execute_cdp_cmd("Page.captureScreenshot", {"clip": clip, "captureBeyondViewport": True})
        return base64.b64decode(shot["data"])


def member(id: str, part: str) -> str:
    """Return the selector of a part of a member's row."""
    return f'.member[data-key="{id}"] {part}'
