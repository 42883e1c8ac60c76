"""Prints the measurements, worst first."""

from dataclasses import dataclass

from processes import Usage

MAX_GROWTH = 12
# The host's background jobs make shorter times meaningless.
MIN_HOST_SECONDS = 0.05


@dataclass(frozen=True)
class Sample:
    usage: Usage
    host_seconds: float
    git_seconds: float | None


@dataclass(frozen=True)
class Result:
    label: str
    usual: Sample
    large: Sample

    def growths(self) -> tuple[float, float, float]:
        """Returns the growth of the command's time, of its memory, and of the host's time."""
        usual, large = self.usual, self.large
        return (
            large.usage.seconds / usual.usage.seconds,
            large.usage.peak_bytes / usual.usage.peak_bytes,
            large.host_seconds / max(usual.host_seconds, MIN_HOST_SECONDS),
        )


def print_table(results: list[Result]) -> None:
    print("\nEach group shows the usual size, ten times that, and the growth.")
    print("git is measured at the larger size, and followed by the command's ratio to it.\n")
    print(f" {'CPU ms':>22}{'Peak MB':>23}{'Host CPU ms':>23}{'git CPU ms':>16}")
    for result in sorted(results, key=lambda result: max(result.growths()), reverse=True):
        samples, growths = (result.usual, result.large), result.growths()
        groups = [
            [sample.usage.seconds * 1000 for sample in samples],
            [sample.usage.peak_bytes / 1e6 for sample in samples],
            [sample.host_seconds * 1000 for sample in samples],
        ]
        line = "".join(
            f"{usual:8.0f}{large:7.0f}{growth:6.1f}x{'!' if growth > MAX_GROWTH else ' '}"
            for (usual, large), growth in zip(groups, growths, strict=True)
        )
        git = result.large.git_seconds
        compared = f"{git * 1000:8.0f}{result.large.usage.seconds / git:7.1f}x" if git else ""
        print(f" {line}{compared:16}  {result.label}")
    marked = sum(max(result.growths()) > MAX_GROWTH for result in results)
    print(f"\n{marked} of {len(results)} rows grow more than {MAX_GROWTH} times, marked with !")
