"""Settings: precedence, sources, parsers, and messages that contain a solution."""

from __future__ import annotations

import contextlib
import dataclasses
import json
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.config.loading import load
from coterie.config.settings import FRONTS, SETTINGS, ConfigError
from coterie.config.values import (
    Address,
    parse_bytes,
    parse_columns,
    parse_duration_ms,
    parse_switch,
)

LEAST = {"node": "n1", "data": "/var/lib/coterie"}
SECRET = "twenty characters ok"


def problems_of(flags: dict[str, object], environ: dict[str, str] | None = None) -> str:
    """Return all problems of invalid settings as one text."""
    with pytest.raises(ConfigError) as caught:
        load(LEAST | flags, environ or {})
    return "\n".join(caught.value.problems)


def write(folder: Path, text: str) -> Path:
    """Write a TOML file."""
    file = folder / "coterie.toml"
    file.write_text(text, encoding="utf-8")
    return file


class TestSources:
    """Flag, environment, file, default, in that order."""

    def test_a_flag_beats_the_environment_which_beats_the_file(self, tmp_path: Path) -> None:
        """A source is used if those with higher priority do not contain the setting, and it is
        recorded.
        """
        file = write(tmp_path, 'http = "127.0.0.1:1"\nlisten = "127.0.0.1:2"\ncluster = "file"')
        environ = {"COTERIE_HTTP": "127.0.0.1:3", "COTERIE_LISTEN": "127.0.0.1:4"}

        found = load(LEAST | {"http": "127.0.0.1:5"}, environ, file=file)

        assert (found.http.port, found.listen.port, found.cluster) == (5, 4, "file")
        assert str(found.origins["http"]) == "flag --http"
        assert str(found.origins["listen"]) == "environment COTERIE_LISTEN"
        assert str(found.origins["cluster"]) == f"file {file}"
        assert str(found.origins["round_trip_ms"]) == "default"

    def test_election_timeouts_follow_the_round_trip(self) -> None:
        near = load(LEAST, {})
        assert (near.election_min_ms, near.election_max_ms) == (400, 900)
        far = load(LEAST | {"round_trip_ms": "240ms"}, {})
        assert (far.election_min_ms, far.election_max_ms) == (1_360, 2_820)

    def test_the_environment_may_name_the_file(self, tmp_path: Path) -> None:
        """COTERIE_CONFIG is used unless the flag is given."""
        file = write(tmp_path, 'cluster = "named"')
        assert load(LEAST, {"COTERIE_CONFIG": str(file)}).cluster == "named"

    def test_an_empty_variable_counts_as_not_set(self) -> None:
        """Compose files pass empty variables."""
        assert load(LEAST, {"COTERIE_CLUSTER": ""}).cluster == "coterie"

    def test_flags_that_were_not_given_are_passed_over(self) -> None:
        """Click passes None and an empty tuple for missing flags."""
        found = load(LEAST | {"http": None, "peers": ()}, {"COTERIE_PEERS": "n2=localhost:9"})
        assert found.peers == {"n2": Address("localhost", 9)}

    def test_a_missing_file_is_a_problem_with_its_name(self, tmp_path: Path) -> None:
        """A given file must exist."""
        with pytest.raises(ConfigError, match=r"absent\.toml.*cannot be read"):
            load(LEAST, {}, file=tmp_path / "absent.toml")

    def test_the_home_folder_of_an_unknown_user_is_a_problem(self) -> None:
        """`~data` is a likely mistake for `~/data`."""
        with pytest.raises(ConfigError, match=r"data: .*unknown user"):
            load({"node": "n1", "data": "~no-such-user"}, {})

    def test_a_broken_file_is_a_problem_with_its_line(self, tmp_path: Path) -> None:
        """The message contains the position reported by the TOML parser."""
        with pytest.raises(ConfigError, match=r"is not valid TOML.*line 2"):
            load(LEAST, {}, file=write(tmp_path, 'cluster = "a"\nhttp = oops'))

    def test_an_unknown_key_is_refused_with_the_likely_one(self, tmp_path: Path) -> None:
        """An unknown key in the file prevents the start instead of being ignored."""
        with pytest.raises(ConfigError, match=r"roundtrip_ms .*did you mean round_trip_ms"):
            load(LEAST, {}, file=write(tmp_path, "roundtrip_ms = 5"))

    def test_a_misspelt_variable_is_warned_of(self) -> None:
        """The environment may contain any variable, so a similar name is only a warning."""
        found = load(LEAST, {"COTERIE_ROUNDTRIP_MS": "5", "COTERIE_SERVICE_HOST": "10.0.0.1"})
        assert found.warnings == (
            "COTERIE_ROUNDTRIP_MS is an unknown setting and was ignored; did you mean COTERIE_ROUND_TRIP_MS?",
        )

    def test_paths_in_a_file_are_counted_from_its_folder(self, tmp_path: Path) -> None:
        """A folder can be moved together with its configuration; flags are not affected."""
        file = write(tmp_path, 'node = "n1"\ndata = "n1"')
        assert load({}, {}, file=file).data == tmp_path / "n1"
        assert load({"data": "here"}, {}, file=file).data == Path("here")


class TestErrorMessages:
    """A message contains the setting, its source and a solution, and all problems are reported at
    once.
    """

    def test_all_mistakes_are_named_at_once(self) -> None:
        """The operator can correct all of them together."""
        with pytest.raises(ConfigError) as caught:
            load({"http": "nonsense"}, {"COTERIE_ROUND_TRIP_MS": "5 parsecs"})
        assert len(caught.value.problems) == 4
        assert str(caught.value).startswith("4 settings are wrong:\n  node: missing")

    @pytest.mark.parametrize(
        ("key", "raw", "said"),
        [
            ("node", "a b", "is not a valid name"),
            ("node", "", "is not a valid name"),
            ("http", "localhost", "has no port"),
            ("http", "::1:7101", "without brackets"),
            ("http", "h:99999", "no valid port (0 to 65535)"),
            ("http", ":7101", "no valid host"),
            ("peers", "n2=a..b:1", "no valid host"),
            ("http", 7101, "is not a valid address"),
            ("peers", "n2", 'without "="'),
            ("peers", "n2=h:1,n2=h:2", "named twice"),
            ("peers", "n2=0.0.0.0:1", "cannot be used for connecting"),
            ("peers", "n2=h:0", "cannot be used for connecting"),
            ("peers", {"insecure": True}, "move it above"),
            ("peers", 5, "not a list of peers"),
            ("data", " ", "is not a valid path"),
            ("round_trip_ms", True, "is not a duration"),
            ("round_trip_ms", 1.5, "is not a duration"),
            ("round_trip_ms", "500us", "is not a duration"),
            ("round_trip_ms", "-1s", "is not a duration"),
            ("round_trip_ms", -1, "is not a duration"),
            ("round_trip_ms", "5s", "use 0 to 500 ms"),
            ("segment_bytes", "64 parsecs", "is not a valid size"),
            ("segment_bytes", -1, "is negative"),
            ("segment_bytes", "1", "use 4096 to"),
            ("snapshot_entries", "many", "is not a whole number"),
            ("snapshot_entries", True, "is not a whole number"),
            ("log_format", "xml", "use one of auto, console, json"),
            ("advertise_http", "ftp://h", "is not a URL"),
            ("advertise_http", "http://h/path", "is not a URL"),
            ("front_sync_strict", "maybe", "use on or off"),
            ("front_postgres_columns", "data text", "must have a column id"),
            ("front_postgres_columns", "id bigint, id text", "no name twice"),
            ("front_postgres_columns", "id money", 'invalid column "id money"'),
            ("front_postgres_columns", 7, "not a list of columns"),
        ],
    )
    def test_a_bad_value_names_key_origin_and_cure(self, key: str, raw: object, said: str) -> None:
        """The sentence starts with the key and contains the source of the value."""
        text = problems_of({key: raw})
        assert text.startswith(f"{key}: ")
        assert said in text
        assert f"(flag --{key.replace('_', '-')})" in text

    def test_a_bad_secret_is_not_shown(self) -> None:
        """Neither in the message nor in the representation of the value."""
        assert "hush" not in problems_of({}, {"COTERIE_SECRET": "hush"})
        assert SECRET not in repr(load(LEAST, {"COTERIE_SECRET": SECRET}))


class TestSecret:
    """The secret that authenticates nodes, and when it is optional."""

    def test_no_secret_is_fine_on_the_loopback_only(self) -> None:
        """It is derived on the loopback interface, with a warning if there are peers."""
        assert load(LEAST, {}).warnings == ()
        found = load(LEAST | {"peers": "n2=127.0.0.1:1,n3=[::1]:2"}, {})
        assert found.secret
        assert "any user of this machine" in found.warnings[0]

    @pytest.mark.parametrize("flags", [{"listen": "0.0.0.0:1"}, {"peers": "n2=b:1,n3=c:1"}])
    def test_no_secret_is_refused_on_a_network(self, flags: dict[str, object]) -> None:
        """An address that other machines can reach requires a secret."""
        assert "set secret_file (or COTERIE_SECRET)" in problems_of(flags)

    def test_a_secret_comes_from_a_file(self, tmp_path: Path) -> None:
        """Surrounding white space is ignored; a file that others can read causes a warning."""
        path = tmp_path / "secret"
        path.write_text(f"  {SECRET}\n", encoding="utf-8")
        path.chmod(0o600)
        found = load(LEAST | {"secret_file": str(path)}, {})
        assert (found.secret, found.warnings) == ((SECRET,), ())
        path.write_text(f"{SECRET}\nan older secret, with a comma\n", encoding="utf-8")
        found = load(LEAST | {"secret_file": str(path)}, {})
        assert found.secret == (SECRET, "an older secret, with a comma")

        path.chmod(0o644)
        assert "chmod 600" in load(LEAST | {"secret_file": str(path)}, {}).warnings[0]

    def test_a_missing_secret_file_comes_with_a_recipe(self, tmp_path: Path) -> None:
        """The message contains a command that creates one."""
        text = problems_of({"secret_file": str(tmp_path / "none")})
        assert "/dev/urandom" in text

    def test_a_short_secret_is_refused(self, tmp_path: Path) -> None:
        """Sixteen characters at least."""
        path = tmp_path / "secret"
        path.write_text("short", encoding="utf-8")
        assert "of 5 characters" in problems_of({"secret_file": str(path)})

    def test_the_nearer_of_secret_and_secret_file_wins(self, tmp_path: Path) -> None:
        """An environment variable replaces a file from a lower-priority source; two settings from
        the same source are refused.
        """
        file = write(tmp_path, 'secret_file = "absent"')
        assert load(LEAST, {"COTERIE_SECRET": SECRET}, file=file).secret == (SECRET,)
        both = {"COTERIE_SECRET": SECRET, "COTERIE_SECRET_FILE": "absent"}
        assert "use only one of them" in problems_of({}, both)


class TestAccess:
    """Other machines cannot do everything, unless this is intended."""

    def test_an_open_node_is_refused_on_a_network(self) -> None:
        """The message contains a solution."""
        text = problems_of({"http": "0.0.0.0:1"})
        assert "set access to on" in text
        assert "insecure to on" in text
        both = LEAST | {"http": "0.0.0.0:1", "access": "on"}
        assert load(both, {"COTERIE_SECRET": SECRET}).access

    @pytest.mark.parametrize("key", sorted(set(FRONTS.values()) - {"front_gate"}))
    def test_a_front_for_other_machines_needs_protection_too(
        self, key: str, tmp_path: Path
    ) -> None:
        """Client certificates count only if the fronts use TLS."""
        file = write(tmp_path, "")
        public: dict[str, object] = {key: "0.0.0.0:1"}
        certified = {f"http_tls_{name}": str(file) for name in ("cert", "key", "client_ca")}
        for flags in ({}, certified | {"front_tls": "off"}):
            assert problems_of(public | flags).startswith(f"{key}: every machine")
        for flags in ({"insecure": "on"}, {"access": "on", "front_role": "reader"}, certified):
            load(LEAST | public | flags, {"COTERIE_SECRET": SECRET})
        load(LEAST | {key: "127.0.0.1:1", "front_gate": "0.0.0.0:2"}, {})

    def test_access_needs_a_secret_and_a_role_for_fronts(self) -> None:
        """The root token is derived from the secret, and clients of fronts have no tokens."""
        flags = {"access": "on", "front_beanstalkd": "127.0.0.1:1"}
        assert "access: needs a secret" in problems_of(flags)
        assert "front_role: not set" in problems_of(flags, {"COTERIE_SECRET": SECRET})
        assert load(LEAST | flags | {"front_role": "admin"}, {"COTERIE_SECRET": SECRET}).front_role


class TestSeveralSecrets:
    """The secrets of a cluster during a rotation."""

    OLD, NEW = "an old key of 16+", "a new key of 16+"

    def test_the_order_is_kept(self, tmp_path: Path) -> None:
        """A list in the file, separated by commas in the environment, and no flag."""
        file = write(tmp_path, f'secret = ["{self.NEW}", "{self.OLD}"]')
        file.chmod(0o600)
        found = load(LEAST, {}, file=file)
        assert (found.secret, found.warnings) == ((self.NEW, self.OLD), ())
        environ = {"COTERIE_SECRET": f"{self.NEW}, {self.OLD},"}
        assert load(LEAST, environ).secret == (self.NEW, self.OLD)
        assert self.OLD not in load(LEAST | {"secret": self.OLD}, {}).secret

    def test_a_world_readable_file_causes_a_warning(self, tmp_path: Path) -> None:
        """The warning contains the names of the settings."""
        file = write(tmp_path, f'front_session_queue_secret = "a"\nsecret = "{SECRET}"')
        file.chmod(0o644)
        (warning,) = load(LEAST, {}, file=file).warnings
        assert warning.startswith("front_session_queue_secret, secret: ")
        assert "chmod 600" in warning

    @pytest.mark.parametrize(
        ("raw", "said"),
        [
            ("too short", "has a key (number 1) of 9 characters"),
            (f"{OLD},short", "has a key (number 2) of 5 characters"),
            (f"{OLD},{OLD}", "contains a key twice"),
            (" , ", "has 0 keys"),
            (",".join(f"a key of 16 chars {n}" for n in range(17)), "has 17 keys"),
        ],
    )
    def test_bad_keys_are_refused_and_not_shown(self, raw: str, said: str) -> None:
        """The message contains a solution, but never the key."""
        text = problems_of({}, {"COTERIE_SECRET": raw})
        assert text.startswith("secret: its value (environment COTERIE_SECRET)")
        assert said in text
        assert self.OLD not in text

    def test_an_invalid_list_of_keys_is_refused(self, tmp_path: Path) -> None:
        """For example numbers."""
        for text in ("secret = 5", "secret = [5]"):
            with pytest.raises(ConfigError, match="is not a list of keys"):
                load(LEAST, {}, file=write(tmp_path, text))

    def test_keys_are_never_shown(self) -> None:
        """Neither in the output nor in a representation."""
        found = load(LEAST, {"COTERIE_SECRET": self.NEW})
        rows = {row.key: row for row in found.rows()}
        assert rows["secret"].value == "(hidden, 1 of them)"
        assert self.NEW not in found.to_json() + repr(found)


class TestTogether:
    """Settings that depend on each other."""

    def test_a_nodes_own_entry_among_the_peers_is_dropped(self) -> None:
        """All nodes can be given the same list."""
        peers = ("n1=127.0.0.1:1", "n2=127.0.0.1:2,n3=127.0.0.1:3")
        assert list(load(LEAST | {"peers": peers}, {}).peers) == ["n2", "n3"]

    def test_proxies_are_chosen_by_address(self) -> None:
        config = load(LEAST | {"connect_to": "n2:7201=proxy:2, [::1]:7201=proxy:3"}, {})
        assert {key: str(at) for key, at in config.connect_to.items()} == {
            "n2:7201": "proxy:2",
            "[::1]:7201": "proxy:3",
        }
        with pytest.raises(ConfigError, match='in "n2=proxy:2" an address that has no port'):
            load(LEAST | {"connect_to": "n2=proxy:2"}, {})

    def test_jwts_need_an_issuer_and_its_keys(self) -> None:
        """One without the other has no effect, so it is refused."""
        for setting in ("jwt_issuers", "jwt_keys"):
            assert "jwt_issuers: needs jwt_keys" in problems_of({setting: "a=x"})
        for issuers, problem in (
            ("x", 'without "="'),
            ("a=x,b=x", "twice"),
            ("a:b=x", '"a:b"'),
            ("a=", "no URL"),
            ("cert=x", "client certificates"),
        ):
            assert problem in problems_of({"jwt_issuers": issuers, "jwt_keys": "y"})
        assert load(LEAST | {"jwt_issuers": "a=x", "jwt_keys": "y"}, {}).jwt_audience == "coterie"

    def test_trusted_proxies_are_networks(self) -> None:
        config = load(LEAST | {"trusted_proxies": "10.0.0.7, fd00::/8"}, {})
        assert list(map(str, config.trusted_proxies)) == ["10.0.0.7/32", "fd00::/8"]
        assert "networks" in problems_of({"trusted_proxies": "proxy.example"})

    def test_tls_needs_all_three_files(self, tmp_path: Path) -> None:
        """And each file must exist."""
        path = tmp_path / "cert.pem"
        path.write_text("x", encoding="utf-8")
        assert "give all three or none" in problems_of({"tls_cert": str(path)})
        three = {"tls_cert": str(path), "tls_key": str(path), "tls_ca": str(tmp_path / "no")}
        assert "tls_ca: " in problems_of(three)
        assert load(LEAST | three | {"tls_ca": str(path)}, {}).has_tls

    def test_tls_for_clients(self, tmp_path: Path) -> None:
        """Clients get https URLs then, regardless of the setting."""
        path = tmp_path / "file.pem"
        path.touch()
        assert "needs http_tls_cert and http_tls_key" in problems_of(
            {"http_tls_client_ca": str(path)}
        )
        both = LEAST | {"http_tls_cert": str(path), "http_tls_key": str(path)}
        assert load(both, {}).advertise_http == "https://127.0.0.1:7101"
        given = both | {"advertise_http": "node1:7101"}
        assert load(given, {}).advertise_http == "https://node1:7101"

    def test_the_advertised_url_follows_the_http_address(self) -> None:
        """A wildcard cannot be used for connecting, so the host's name replaces it, with a warning."""
        assert load(LEAST, {}).advertise_http == "http://127.0.0.1:7101"
        assert load(LEAST | {"http": "[::1]:1"}, {}).advertise_http == "http://[::1]:1"
        found = load(LEAST | {"http": "0.0.0.0:1", "insecure": "on"}, {})
        assert "0.0.0.0" not in found.advertise_http
        assert found.warnings[0].startswith("advertise_http: ")
        given = load(
            LEAST | {"http": "0.0.0.0:1", "insecure": "on", "advertise_http": "a.example:1/"}, {}
        )
        assert (given.advertise_http, given.warnings) == ("http://a.example:1", ())


class TestParsers:
    """Values in common notations."""

    @pytest.mark.parametrize(
        ("raw", "value_ms"),
        [
            (250, 250),
            ("250", 250),
            ("250ms", 250),
            ("30s", 30_000),
            ("1h30m", 5_400_000),
            ("2d", 172_800_000),
            ("1.5s", 1_500),
            ("PT30S", 30_000),
            ("P1DT2H", 93_600_000),
            ("PT0.25S", 250),
            ("0", 0),
        ],
    )
    def test_durations_are_read_as_people_write_them(self, raw: object, value_ms: int) -> None:
        """Go's notation, ISO 8601 and whole milliseconds."""
        assert parse_duration_ms(raw) == value_ms

    @pytest.mark.parametrize("raw", ["5 parsecs", "", "P", "PT", "P1DT", "1y", "1h 30m", "9" * 40])
    def test_invalid_durations_are_refused(self, raw: str) -> None:
        """Years, blanks and half an ISO duration are refused."""
        with pytest.raises(ValueError, match="is not a duration"):
            parse_duration_ms(raw)

    @pytest.mark.parametrize(
        ("raw", "size"),
        [
            (5, 5),
            ("5", 5),
            ("5B", 5),
            ("1 kB", 10**3),
            ("1MB", 10**6),
            ("1GB", 10**9),
            ("1_000", 1000),
            ("1KiB", 2**10),
            ("64MiB", 2**26),
            ("2gib", 2**31),
        ],
    )
    def test_sizes_are_read_as_people_write_them(self, raw: object, size: int) -> None:
        """Binary and decimal units, in any case of letters."""
        assert parse_bytes(raw) == size

    def test_columns_are_read_as_sql_writes_them(self) -> None:
        """In upper or lower case, and with any white space."""
        assert parse_columns(" ID  Bigint,data TEXT") == "id bigint, data text"

    def test_a_switch_is_on_or_off(self) -> None:
        """Or a TOML boolean."""
        assert [parse_switch(raw) for raw in ("on", " OFF ", True, False)] == [
            True,
            False,
            True,
            False,
        ]

    @given(
        st.one_of(
            st.none(),
            st.booleans(),
            st.floats(),
            st.integers(),
            st.text(),
            st.binary(),
            st.lists(st.text()),
        )
    )
    def test_a_parser_refuses_or_returns_a_value(self, raw: object) -> None:
        """A parser raises no other exception, whatever the value."""
        for entry in SETTINGS:
            with contextlib.suppress(ValueError):
                entry.parse(raw)


class TestShown:
    """The output of --print-config."""

    def test_every_setting_is_shown_with_its_origin_and_no_secret(self) -> None:
        """As rows and as JSON, in the order of the settings."""
        found = load(LEAST | {"peers": "n2=[::1]:1,n3=127.0.0.1:2"}, {"COTERIE_SECRET": SECRET})

        rows = {row.key: row for row in found.rows()}
        told = json.loads(found.to_json())

        assert list(rows) == list(told) == [entry.key for entry in SETTINGS if not entry.is_hidden]
        assert rows["secret"].value == "(hidden, 1 of them)"
        assert rows["peers"].value == "n2=[::1]:1,n3=127.0.0.1:2"
        assert told["node"] == {"value": "n1", "origin": "flag --node"}
        assert told["peers"]["value"] == {"n2": "[::1]:1", "n3": "127.0.0.1:2"}
        assert told["round_trip_ms"]["value"] == 0
        assert told["tls_ca"]["value"] is None
        assert SECRET not in found.to_json()

    def test_a_hidden_setting_is_shown_if_it_is_set(self) -> None:
        assert "segment_bytes" in load(LEAST | {"segment_bytes": "1MiB"}, {}).to_json()

    def test_a_config_cannot_be_changed(self) -> None:
        """It is frozen, and so are its mappings."""
        found = load(LEAST, {})
        with pytest.raises(dataclasses.FrozenInstanceError):
            found.node = "other"  # type: ignore[misc]
        with pytest.raises(TypeError):
            found.peers["n9"] = Address("h", 1)  # type: ignore[index]


class TestSessionQueue:
    """The environment variables of session-queue."""

    OWN = {  # noqa: RUF012
        "PORT": "3000",
        "JWT_SECRET": "secret",
        "WINDOW_SIZE": "7",
        "WINDOW_INTERVAL": "45",
        "ACTIVE_WINDOW_COUNT": "3",
        "REDIS_ADDR": "redis:6379",
        "COTERIE_INSECURE": "on",
    }

    def test_its_whole_environment_switches_its_front_on(self) -> None:
        """They apply if no other settings are given, and --print-config shows the source of each
        value.
        """
        found = load(LEAST, self.OWN)
        assert found.fronts == {"session-queue": Address("0.0.0.0", 3000)}
        assert (found.front_session_queue_size, found.front_session_queue_active) == (7, 3)
        assert found.front_session_queue_interval_ms == 45_000
        assert found.front_session_queue_secret == "secret"
        origins = {row.key: str(row.origin) for row in found.rows() if "session_queue" in row.key}
        assert origins == {
            "front_session_queue": "environment PORT",
            "front_session_queue_size": "environment WINDOW_SIZE",
            "front_session_queue_interval_ms": "environment WINDOW_INTERVAL",
            "front_session_queue_active": "environment ACTIVE_WINDOW_COUNT",
            "front_session_queue_secret": "environment JWT_SECRET",
        }
        assert "(hidden, 6 characters)" in {row.value for row in found.rows()}

    @pytest.mark.parametrize("missing", ["PORT", "WINDOW_SIZE", "ACTIVE_WINDOW_COUNT"])
    def test_a_part_of_it_means_nothing(self, missing: str) -> None:
        """Many platforms set PORT; invalid values are then ignored as well."""
        environ = self.OWN | {"WINDOW_INTERVAL": "soon", missing: ""}
        found = load(LEAST, environ)
        assert found.fronts == {}
        assert found.front_session_queue_size == 10

    def test_ours_come_first(self, tmp_path: Path) -> None:
        """Flags, Coterie's own variables and the file have priority; the variables of session-queue
        supply missing values.
        """
        file = write(tmp_path, "front_session_queue_active = 9")
        ours = {"COTERIE_FRONT_SESSION_QUEUE_SIZE": "8"}
        flags = {"front_session_queue": "127.0.0.1:0"}
        environ = self.OWN | ours | {"WINDOW_SIZE": "junk", "PORT": "junk"}
        found = load(LEAST | flags, environ, file=file)
        assert found.fronts == {"session-queue": Address("127.0.0.1", 0)}
        assert (found.front_session_queue_size, found.front_session_queue_active) == (8, 9)
        assert found.front_session_queue_interval_ms == 45_000

    @pytest.mark.parametrize(
        ("variable", "value", "hint"),
        [
            ("PORT", "http", "is not a valid port; use a number up to 65535"),
            ("PORT", "65536", "is not a valid port"),
            ("WINDOW_SIZE", "ten", "is not a whole number; use digits"),
            ("WINDOW_SIZE", "0", "is out of range; use 1 to"),
            ("WINDOW_INTERVAL", "30s", "is not a whole number of seconds; use digits"),
            ("ACTIVE_WINDOW_COUNT", "-1", "is not a whole number"),
        ],
    )
    def test_a_bad_value_names_its_variable_and_the_cure(
        self, variable: str, value: str, hint: str
    ) -> None:
        """session-queue does not start with such a value either."""
        problem = problems_of({}, self.OWN | {variable: value})
        assert f'"{value}" (environment {variable}) {hint}' in problem

    def test_one_active_window_is_warned_of(self) -> None:
        """With one active window, late visitors lose their access, whatever the source of the
        value.
        """
        found = load(LEAST, self.OWN | {"ACTIVE_WINDOW_COUNT": "1"})
        assert any("front_session_queue_active: with 1" in text for text in found.warnings)
        assert not load(LEAST, self.OWN).warnings
