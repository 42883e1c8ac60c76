"""Runs LibreOffice in the current directory, and answers each line of the input with one line."""

import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import uno
from com.sun.star.beans import PropertyValue
from com.sun.star.connection import NoConnectException


def connect(address):
    local = uno.getComponentContext()
    resolver = local.ServiceManager.createInstance("com.sun.star.bridge.UnoUrlResolver")
    for _ in range(1200):
        try:
            context = resolver.resolve(f"uno:{address}StarOffice.ComponentContext")
        except NoConnectException:
            time.sleep(0.1)
        else:
            return context.ServiceManager.createInstance("com.sun.star.frame.Desktop")
    sys.exit("LibreOffice did not start")


def load(desktop, url, *flags):
    properties = tuple(PropertyValue(Name=flag, Value=True) for flag in ("Hidden", *flags))
    return desktop.loadComponentFromURL(url, "_blank", 0, properties)


def read(desktop, path):
    document = load(desktop, path.as_uri(), "ReadOnly")
    words = document.Text.String.split()
    document.close(True)
    return words


def serve(desktop, process):
    document = None
    for line in sys.stdin:
        words = []
        match line.split():
            case ["create", name]:
                document = load(desktop, "private:factory/swriter")
                document.storeToURL(Path(name).resolve().as_uri(), ())
                document.close(True)
            case ["open", name]:
                document = load(desktop, Path(name).resolve().as_uri())
            case ["save", word]:
                document.Text.End.String = f" {word}"
                document.store()
            case ["close"]:
                document.close(True)
            case ["read"]:
                for path in sorted(Path.cwd().glob("*.odt")):
                    words += read(desktop, path)
            case ["kill"]:
                os.killpg(process.pid, signal.SIGKILL)
        print(*words, flush=True)


def main():
    address = f"pipe,name=hub-test-{os.getpid()};urp;"
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        options = [f"-env:UserInstallation=file://{profile}", f"--accept={address}"]
        process = subprocess.Popen(
            ["soffice", "--headless", "--norestore", *options],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            start_new_session=True,
        )
        try:
            serve(connect(address), process)
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


main()
