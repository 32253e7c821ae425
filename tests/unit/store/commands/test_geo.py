"""Tests that the geo commands return the same bytes as Redis, in RESP2 and RESP3, and that long ones run in slices."""

from random import Random

import pytest

from kvnode.access.key_flags import flagged_keys
from kvnode.node.protocol.forwarding import Forward
from kvnode.store.command_table import resolve
from kvnode.store.limits import Limits
from tests.support.comparison import Comparison, compare_short_commands
from tests.support.forms import size
from tests.support.leader import Leader, drain, words
from tests.support.small_cluster import led_by

LATITUDE_MAX = 85.05112878
WORLD = "FROMLONLAT 0 0 BYRADIUS 30000 km"
REQUESTS = f"""
GEOADD k 13.361389 38.115556 a 15.087269 37.502669 b 13.583333 37.316667 c 13.361389 38.115556 twin 13.361389 39 north
GEOADD k NX 1 1 a; GEOADD k XX 1 1 new; GEOADD k ch 13.6 37.3 c; GEOADD k NX XX 1 1 a; GEOADD k CH CH CH
GEOADD k 1 1 a 1; GEOADD k 1 1 a 181 0 b; GEOADD k 0 -86 a; GEOADD k inf 0 a; GEOADD k nan 0 a; GEOADD k GT 1 1 a
GEOADD k 180 {LATITUDE_MAX} top -180 -{LATITUDE_MAX} bottom 0 0 zero 179.99 0 east -179.99 0 west
ZMSCORE k a top bottom zero; GEOPOS k a none top bottom; GEOPOS k; GEOPOS none a; GEOHASH k a none top bottom; GEOHASH k
GEODIST k a b; GEODIST k a b KM; GEODIST k a b mi; GEODIST k a north ft; GEODIST k a a; GEODIST k top bottom
GEODIST k a none; GEODIST none a b; GEODIST none a b yd; GEODIST k a b m m
ZADD z -1 a 1.5 b inf c -inf d 1e19 e -1e18 f 1e30 g; GEOPOS z a b c d e f g; GEOHASH z a b c d e f g
GEOSEARCH z {WORLD} WITHHASH; GEOSEARCH z FROMMEMBER a BYRADIUS inf m; GEOSEARCH k {WORLD}
GEORADIUS k 15 37 200 km; GEORADIUS k 15 37 200 km DESC WITHDIST; GEORADIUS_RO k 15 37 200 km COUNT 2 ANY
GEORADIUS k 15 37 200 km COUNT 1 WITHCOORD WITHHASH WITHDIST; GEORADIUS k 180 0 5 km; GEORADIUS k 0 -85 2000 km
GEORADIUSBYMEMBER k a 0 m; GEORADIUSBYMEMBER_RO k a 70 mi ASC; GEORADIUSBYMEMBER k none x m
GEORADIUSBYMEMBER none a x y; GEORADIUS none 0 0 x m; GEORADIUS k 0 0 -1 m; GEORADIUS k 0 0 1 m ANY
GEORADIUS k 0 0 1 m COUNT 0; GEORADIUS k 0 0 1 m COUNT x; GEORADIUS k 0 0 1 m COUNT; GEORADIUS_RO k 0 0 1 m STORE d
GEORADIUS k 0 0 1 m STORE d WITHHASH; GEORADIUS k 15 37 200 km STORE e STOREDIST d; ZRANGE d 0 -1 WITHSCORES; EXISTS e
GEOSEARCH k FROMLONLAT 15 37 BYBOX 400 100 km; GEOSEARCH k BYBOX 1 400 km FROMMEMBER a DESC
GEOSEARCH k FROMMEMBER a BYBOX inf 1 m; GEOSEARCH k FROMMEMBER a BYBOX 1 1e308 km; GEOSEARCH k {WORLD} STOREDIST
GEOSEARCH k FROMMEMBER a BYBOX x 1 m; GEOSEARCH k FROMMEMBER a BYBOX 1 x m; GEOSEARCH k FROMMEMBER a BYBOX 1 -1 m
GEOSEARCH k {WORLD} FROMMEMBER a; GEOSEARCH k {WORLD} BYBOX 1 1 m; GEOSEARCH k {WORLD} BYRADIUS 1 m
geosearch k BYRADIUS 1 m ASC ASC; GEOSEARCH k FROMLONLAT 0 0 ASC ASC; GEOSEARCH none FROMMEMBER a BYRADIUS 1 m
EXPIRE d 100; GEOSEARCHSTORE d k {WORLD} COUNT 3; TTL d; ZRANGE d 0 -1 WITHSCORES; GEOSEARCHSTORE d k {WORLD} WITHDIST
GEOSEARCHSTORE d d {WORLD} STOREDIST; ZRANGE d 0 -1 WITHSCORES; GEOSEARCHSTORE d none {WORLD}; EXISTS d
SET s 1; GEOADD s 1 1 a; GEOPOS s; GEOHASH s; GEODIST s a b; GEORADIUS s x x x x; GEOSEARCHSTORE s k {WORLD}
"""


def places(count):
    random = Random(1)
    return [word for member in range(count) for word in (random.uniform(-9, 9), random.uniform(-9, 9), member)]


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_equal_those_of_redis(redis, protocol):
    compare_short_commands(redis, REQUESTS.replace(";", "\n"), protocol)


def test_long_commands_run_in_slices_and_answer_as_redis(redis):
    both = Comparison(redis)
    requests = [
        ("GEOADD", "k", "CH", *places(2_500)),
        ("GEOADD", "other", *places(1_000), 181, 0, "outside"),
        *((name, "k", *range(2_600)) for name in ("GEOPOS", "GEOHASH")),
        *(f"GEOSEARCH k {WORLD} {more}".split() for more in ("", "DESC WITHCOORD", "COUNT 5", "COUNT 1500 ANY ASC")),
        ("GEORADIUS", "k", 0, 0, 900, "km", "WITHDIST"),
        f"GEOSEARCHSTORE k k {WORLD} STOREDIST".split(),
        ("ZRANGE", "k", 0, -1, "WITHSCORES"),
    ]
    for request in requests:
        both.compare(*request)
    assert both.leader.sliced_commands == len(requests)
    both.leader.assert_state_is_reproducible()


def test_a_long_search_sees_one_moment_and_a_narrow_one_is_short():
    leader, request = Leader(), f"GEOSEARCH k {WORLD} ASC".split()
    leader.ask("GEOADD", "k", *places(2_500))
    assert len(leader.start(*request, "COUNT", 3, "ANY")) == 3
    assert leader.start("GEORADIUSBYMEMBER_RO", "k", 7, 1, "m") == [b"7"]
    expected, searching = leader.ask(*request), leader.start(*request)
    next(searching)
    leader.ask("ZREM", "k", *range(1_000))
    assert drain(searching) == expected


def test_limits_apply():
    leader = Leader(Limits(reply_bytes_max=1_000, transaction_bytes_max=10_000))
    leader.ask("GEOADD", "k", *places(50))
    assert "reply is too long" in leader.ask(*f"GEOSEARCH k {WORLD} WITHCOORD".split())
    assert "reply is too long" in leader.ask("GEOPOS", "k", *range(50))
    assert "syntax error" in leader.ask(*f"GEOSEARCH k {WORLD}".split(), *["ASC"] * 100)
    assert "too much data" in leader.execute("GEOADD", "k", *places(1_000), may_fail_late=True).text
    assert leader.ask("ZCARD", "k") == 50


@pytest.mark.parametrize(
    "options", ["STORE a", "STORE a STOREDIST b", "STORE a store b", "STORE STORE ASC", "COUNT 1 STOREDIST COUNT"]
)
def test_permissions_are_checked_for_the_key_that_is_stored(options):
    leader, request = Leader(), words(*f"GEORADIUSBYMEMBER k STORE 1 m {options}".split())
    leader.ask("GEOADD", "k", 1, 1, "STORE")
    assert leader.ask(*request) == 1
    stored = list(leader.content().keys() - {b"k"})
    assert flagged_keys(resolve(request), request) == [([b"k"], "RO access"), (stored, "OW update")]


def test_scripts_get_nested_replies():
    client = led_by("A").client("B")
    client.ask("GEOADD k 1 2 a")
    for request in ("GEOPOS k a none", f"GEOSEARCH k {WORLD}", f"GEOSEARCH k {WORLD} WITHCOORD WITHHASH WITHDIST"):
        assert client.ask(words("EVAL", "return redis.call(unpack(ARGV))", 0, *request.split())) == client.ask(request)


def test_geo_and_hyperloglog_writes_need_cluster_version_3():
    leader = Leader(version=2)
    leader.evaluation.host.why_not_version = lambda version: f"needs {version}"
    short = ("GEOADD k 1 1 a", f"GEOSEARCHSTORE d k {WORLD}", "PFADD k a", "PFMERGE k")
    for request in (*map(str.split, short), ("GEOADD", "k", *places(1_000))):
        assert leader.ask(*request).startswith("-CLUSTERDOWN needs 3")


@pytest.mark.parametrize("write", ["GEOADD k 1 1 a", "PFADD k a"])
def test_geo_and_hyperloglog_are_not_forwarded_below_version_3(write):
    """An older leader would commit the rest of the transaction."""
    cluster = led_by("A", cluster_version_max=2)
    cluster.hold("B>A")
    client = cluster.client("B")
    assert client.wait_for(write).startswith("-CLUSTERDOWN")
    for request in ("MULTI", "INCR n", write):
        client.ask(request)
    assert client.wait_for("EXEC").startswith("-CLUSTERDOWN")
    assert not cluster.messages("B>A", Forward)


def near(random, center, degrees):
    longitude, latitude = (angle + random.uniform(-degrees, degrees) for angle in center)
    return (longitude + 180) % 360 - 180, max(-LATITUDE_MAX, min(LATITUDE_MAX, latitude))


@pytest.mark.system
@pytest.mark.parametrize("protocol", [2, 3])
def test_random_searches_at_every_scale_answer_as_redis(live_redis, protocol):
    both, random = Comparison(live_redis, protocol), Random(protocol)
    for _ in range(size(40, 100, long=600)):
        longitude = random.choice((0, 180, -180, random.uniform(-180, 180)))
        center = longitude, random.choice((0, 66, -80, LATITUDE_MAX, -LATITUDE_MAX, random.uniform(-85, 85)))
        degrees = 10 ** random.choice((random.uniform(-6, 1), random.uniform(1, 2.5)))
        both.compare("DEL", "k")
        both.compare("GEOADD", "k", *(word for i in range(60) for word in (*near(random, center, degrees), i)))
        both.compare("GEOADD", "k", *center, 0)
        both.compare("GEOHASH", "k", *range(60))
        for member in range(10):
            unit, per_degree = random.choice((("m", 111_000), ("km", 111), ("mi", 69), ("ft", 365_000)))
            width, height = (degrees * per_degree * 10 ** random.uniform(-1, 0.5) for _ in range(2))
            origin = ("FROMLONLAT", *random.choice((center, near(random, center, degrees))))
            shape = random.choice((("BYRADIUS", width, unit), ("BYBOX", width, height, unit)))
            orders = ["", "ASC", "DESC", "COUNT 9 ANY", "COUNT 9 ANY DESC", *["COUNT 9"] * (degrees > 0.1)]
            search = (*random.choice((origin, ("FROMMEMBER", member))), *shape, *random.choice(orders).split())
            both.compare("GEOSEARCH", "k", *search, "WITHDIST", "WITHHASH", "WITHCOORD")
            both.compare("GEOSEARCHSTORE", "d", "k", *search, "STOREDIST")
            both.compare("ZRANGE", "d", 0, -1, "WITHSCORES")
            both.compare("GEODIST", "k", member, member + 1, unit)
        both.leader.commit()
