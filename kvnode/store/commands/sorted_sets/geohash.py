"""The geometry of the geo commands. Angles are in degrees, and distances in meters.

A grid with `bits` bits has 2^bits columns of longitude and as many rows of latitude. A cell's geohash interleaves the
bits of its column and row, and a member's score is its geohash in the finest grid. Each cell of a coarser grid is thus
one range of scores.

The constants and the order of the floating-point operations make the results equal to Redis's, to the last bit.
"""

from __future__ import annotations

from math import asin, cos, isinf, pi, sin, sqrt
from typing import Any, Final

LONGITUDE_MAX: Final = 180.0
LATITUDE_MAX: Final = 85.05112878  # the edge of the Web Mercator projection
EARTH_RADIUS: Final = 6372797.560856
HALF_EQUATOR: Final = 20037726.37
DEGREE: Final = pi / 180.0
BITS: Final = 26
CELLS: Final = 67108864.0  # 2^BITS
BASE_32: Final = b"0123456789bcdefghjkmnpqrstuvwxyz"
NEIGHBORS: Final = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)]
"""Steps east and north from a cell. Their order is that of an unsorted result."""

Matches = list[Any]
"""Tuples of distance, score and member."""


def _interleave(column: int, row: int) -> int:
    return int(format(column, "b"), 4) << 1 | int(format(row, "b"), 4)


def _even_bits(number: int) -> int:
    number &= 0x5555555555555555
    number = (number | number >> 1) & 0x3333333333333333
    number = (number | number >> 2) & 0x0F0F0F0F0F0F0F0F
    number = (number | number >> 4) & 0x00FF00FF00FF00FF
    number = (number | number >> 8) & 0x0000FFFF0000FFFF
    return (number | number >> 16) & 0xFFFFFFFF


def _cell(angle: float, limit: float, cells: float) -> int:
    """Return the column or row of an angle in [-limit, limit]. The upper limit lies just outside the grid."""
    return int((angle + limit) / (2.0 * limit) * cells)


def _edge(cell: int, limit: float, cells: float) -> float:
    """Return the angle at which a column or row starts."""
    return cell / cells * (2.0 * limit) - limit


def _middle(cell: int, limit: float) -> float:
    angle = (_edge(cell, limit, CELLS) + _edge((cell + 1) & 0xFFFFFFFF, limit, CELLS)) / 2.0
    return angle if angle < limit else limit


def score_of(longitude: float, latitude: float) -> int:
    return _interleave(_cell(longitude, LONGITUDE_MAX, CELLS), _cell(latitude, LATITUDE_MAX, CELLS))


def position_of(score: float) -> tuple[float, float]:
    """Return the longitude and latitude. ZADD can store any score, which is then cast to 64 bits as on x86."""
    geohash = int(max(score, -(2.0**63))) if score < 2.0**64 else 0
    return _middle(_even_bits(geohash >> 1), LONGITUDE_MAX), _middle(_even_bits(geohash), LATITUDE_MAX)


def text_of(score: float) -> bytes:
    """Return the standard geohash, whose grid reaches the poles. As in Redis, the eleventh character is always 0."""
    longitude, latitude = position_of(score)
    geohash = _interleave(_cell(longitude, LONGITUDE_MAX, CELLS), _cell(latitude, 90.0, CELLS))
    return bytes([BASE_32[geohash >> shift & 31] for shift in range(2 * BITS - 5, 0, -5)]) + b"0"


def distance_between(longitude: float, latitude: float, to_longitude: float, to_latitude: float) -> float:
    """Return the distance on a sphere, by the haversine formula."""
    start, end = latitude * DEGREE, to_latitude * DEGREE
    east = sin((to_longitude * DEGREE - longitude * DEGREE) / 2.0)
    if east == 0.0:
        return EARTH_RADIUS * abs(end - start)
    north = sin((end - start) / 2.0)
    half_chord = sqrt(north * north + cos(start) * cos(end) * east * east)
    return 2.0 * EARTH_RADIUS * asin(half_chord if half_chord < 1.0 else 1.0)


class Area:
    """A circle or a box around a center. Its sizes are in units of `unit` meters; a circle's are both its radius."""

    def __init__(self) -> None:
        self.longitude = 0.0
        self.latitude = 0.0
        self.half_width = 0.0
        self.half_height = 0.0
        self.unit = 1.0
        self.is_box = False

    def matches(self, scored: list[Any]) -> Matches:
        """Return those of a sorted set's members that lie inside."""
        half_width, half_height = self.half_width * self.unit, self.half_height * self.unit
        found: Matches = []
        for pair in scored:
            longitude, latitude = position_of(pair[0])
            if self.is_box and (
                distance_between(0.0, latitude, 0.0, self.latitude) > half_height
                or distance_between(longitude, latitude, self.longitude, latitude) > half_width
            ):
                continue
            distance = distance_between(self.longitude, self.latitude, longitude, latitude)
            if self.is_box or distance <= half_width:
                found.append((distance, pair[0], pair[1]))
        return found

    def score_ranges(self) -> list[tuple[int, int]]:
        """Return the scores [start, stop) of the center's cell, and of the neighbors that the area may reach."""
        bits = self._grid_bits()
        columns, rows = self._axes(bits)
        if bits > 1 and not (columns.is_covered and rows.is_covered):
            bits -= 1
            columns, rows = self._axes(bits)
        cells = [
            _interleave(columns.cells[east], rows.cells[north])
            for east, north in NEIGHBORS
            if east in columns.cells and north in rows.cells
        ]
        shift = 2 * (BITS - bits)
        return [(cell << shift, (cell + 1) << shift) for cell in dict.fromkeys(cells)]

    def _grid_bits(self) -> int:
        """Choose a grid whose cells are about as large as the area. They get narrower toward the poles."""
        width, height = self.half_width, self.half_height
        reach = (sqrt(width * width + height * height) if self.is_box else width) * self.unit
        bits = -3 if abs(self.latitude) > 80.0 else -2 if abs(self.latitude) > 66.0 else -1
        while reach < HALF_EQUATOR and bits < BITS:
            reach *= 2.0
            bits += 1
        return max(1, bits)

    def _axes(self, bits: int) -> tuple[Axis, Axis]:
        north = self.half_height * self.unit / EARTH_RADIUS / DEGREE
        poleward = (abs(self.latitude) + north) * DEGREE
        east = north if isinf(north) else self.half_width * self.unit / EARTH_RADIUS / cos(poleward) / DEGREE
        return Axis(self.longitude, east, LONGITUDE_MAX, bits), Axis(self.latitude, north, LATITUDE_MAX, bits)


class Axis:
    """The columns or rows to search for the angles within `reach` of `center`.

    `cells` has them by their step from the center's, and `is_covered` tells whether one step each way is enough."""

    def __init__(self, center: float, reach: float, limit: float, bits: int) -> None:
        count = 1 << bits
        cells = float(count)
        low, high = center - reach, center + reach
        cell = _cell(center, limit, cells)
        before, after = (cell - 1) % count, (cell + 1) % count
        self.is_covered = _edge(before, limit, cells) <= low and _edge(after + 1, limit, cells) >= high
        self.cells = {0: cell}
        if bits == 1 or _edge(cell, limit, cells) >= low:
            self.cells[-1] = before
        if bits == 1 or _edge(cell + 1, limit, cells) <= high:
            self.cells[1] = after
