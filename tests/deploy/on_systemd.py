"""The manual for systemd, on four machines. The faults of a host follow the installation."""

from __future__ import annotations

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from tests.deploy.hosts import booted
from tests.deploy.manual import MARKS, Application, Shell

pytestmark = MARKS

BACKUP = "production-20260301T080000Z.backup"


class Site(NamedTuple):
    """The machines of the manual."""

    nodes: list[Shell]
    admin: Shell

    def copy_certificates(self) -> None:
        """Do what the manual leaves to `scp`."""
        for n, node in enumerate(self.nodes, 1):
            packed = self.admin.attempt(
                f"tar --create --directory /etc/coterie secret ca.pem n{n}.pem n{n}.key"
            )
            node.run("mkdir -p ~/certs; tar --extract --directory ~/certs", packed.stdout)

    def until_status(self, code: int, text: str) -> None:
        """Wait until `coterie status` exits with this code, and prints this text."""
        self.admin.until(
            f"code=0; coterie status > out || code=$?; cat out; grep '{text}' out; [ $code = {code} ]"
        )


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Follow the five steps."""
    with booted(4, tmp_path_factory.mktemp("hosts")) as machines:
        site = Site(machines[:3], admin := machines[3])
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda machine: machine.follow("systemd.md#install"), machines))
        admin.follow("systemd.md#authority")
        admin.follow("systemd.md#certificates")
        site.copy_certificates()
        for n, node in enumerate(site.nodes, 1):
            own = {"NODE=n1 ADDRESS=10.0.0.1": f"NODE=n{n} ADDRESS=10.0.0.{n}"}
            node.follow("systemd.md#configure", own)
            node.follow("systemd.md#start")
        admin.follow("systemd.md#found")
        admin.run(". /etc/coterie/admin.sh")
        site.nodes[0].follow("systemd.md#doctor")
        # An operator may repeat these steps.
        for _ in range(2):
            admin.follow("systemd.md#authority")
            assert ".backup" in admin.follow("systemd.md#backups")
        yield site


@pytest.fixture
def site(installed: Site) -> Iterator[Site]:
    """Return the machines with a healthy cluster. If the test fails, its output has the logs."""
    installed.admin.follow("systemd.md#wait")
    yield installed
    for node in installed.nodes:
        print(node.run("journalctl --unit coterie --lines 15 --output cat"))


def test_a_lock_outlasts_maintenance_and_a_backup_is_restored(site: Site) -> None:
    nodes, admin = site
    shop = Application(admin)
    shop.sign_up(lambda arguments: admin.run(f"coterie {arguments}"))
    shop.put()
    admin.run("systemctl start coterie-backup")
    with shop.holding() as token:
        admin.follow("systemd.md#certificates")
        site.copy_certificates()
        for node in nodes:
            node.follow("systemd.md#renew")
            node.until("journalctl --unit coterie --grep 'files loaded'")
        for node in nodes:
            node.follow("systemd.md#restart")
            assert " ago" in admin.follow("systemd.md#wait")
        nodes[1].follow("systemd.md#empty")
        admin.follow("systemd.md#wait")
        assert shop.put() == 2

    for node in nodes:
        node.run("systemctl stop coterie")
    for node in nodes:
        node.follow("systemd.md#empty")
    newest = admin.run("ls /var/lib/coterie-backups/").split()[-1]
    admin.follow("systemd.md#restore", {BACKUP: newest})
    shop.check_restored(token)


def test_a_backup_that_fails_is_a_failed_unit(site: Site) -> None:
    admin = site.admin
    assert "coterie-backup.service" in admin.run("systemctl list-timers")
    as_backup = "coterie --token-file /etc/coterie/backup-token"
    assert admin.attempt(f"{as_backup} members demote n3").returncode == 1
    admin.run("coterie roles set backup 'read *'")
    assert admin.attempt("systemctl start coterie-backup").returncode != 0
    assert "coterie-backup" in admin.run("systemctl --failed")
    admin.run("coterie roles set backup 'admin backups'; systemctl start coterie-backup")


def test_a_node_is_restarted_unless_that_cannot_help(site: Site) -> None:
    """SIGHUP ends Python before it runs our first line. systemd takes this for a clean exit."""
    node = site.nodes[0]
    node.run("systemctl restart coterie; systemctl kill --signal HUP coterie")
    assert node.attempt("systemctl reload coterie").returncode != 0
    site.admin.follow("systemd.md#wait")
    # By default, systemd gives up after five starts in 10 s.
    node.until(
        "systemctl kill -s KILL coterie || true; [ $(systemctl show -P NRestarts coterie) -gt 8 ]",
        60,
    )
    site.admin.follow("systemd.md#wait")
    node.run("sed -i '1i mistake = 1' /etc/coterie/coterie.toml; systemctl restart coterie")
    node.until("systemctl is-failed coterie", 60)
    node.run("sed -i 1d /etc/coterie/coterie.toml; systemctl start coterie")


def test_a_key_is_loaded_when_it_becomes_readable(site: Site) -> None:
    node = site.nodes[0]
    site.admin.follow("systemd.md#certificates", {"--host": "--days 100 --host"})
    site.copy_certificates()
    node.run("install --mode 0600 ~/certs/n1.* /etc/coterie")
    site.until_status(1, "n1: .*permission denied")
    doctor = node.attempt("coterie doctor --config /etc/coterie/coterie.toml")
    assert (doctor.returncode, b"permission denied" in doctor.stdout) == (1, True)
    node.run("chown coterie /etc/coterie/n1.*")
    site.until_status(0, "healthy")
    served = "openssl s_client -connect 10.0.0.1:7101 < /dev/null | openssl x509"
    assert node.run(served) == node.run("cat ~/certs/n1.pem")


def test_journald_keeps_all_lines_of_a_burst(site: Site) -> None:
    """The limit of this machine is low, so that a few requests exceed it."""
    node, admin = site.nodes[0], site.admin
    node.run(
        "echo RateLimitBurst=10 >> /etc/systemd/journald.conf; systemctl restart systemd-journald"
    )
    node.run("sed -i '1i audit_writes = true' /etc/coterie/coterie.toml; systemctl restart coterie")
    admin.follow("systemd.md#wait")
    burst = "import coterie\nwith coterie.Client('10.0.0.1:7101') as c: [c.tube('burst').put('') for _ in range(500)]"
    admin.run("/opt/coterie/bin/python -", burst.encode())
    admin.run("coterie tokens create after-burst --role admin --endpoints 10.0.0.1:7101")
    node.until("journalctl --unit coterie --grep after-burst", 20)
    lines = node.run("journalctl --unit coterie --output cat --grep /burst/").splitlines()
    assert [json.loads(line)["status"] for line in lines] == [201] * 500


def test_nodes_and_clients_connect_although_the_first_name_server_is_dead(site: Site) -> None:
    """Each lookup takes 5 s."""
    nodes, admin = site
    records = " ".join(f"--host-record=n{n}.example,10.0.0.{n}" for n in (1, 2, 3))
    admin.run(
        f"systemd-run dnsmasq --no-daemon --no-resolv --local=/example/ --bind-interfaces {records}"
    )
    admin.follow("systemd.md#certificates", {"--host": "--host n$n.example --host"})
    site.copy_certificates()
    dead = "import signal, socket; (s := socket.socket(type=socket.SOCK_DGRAM)).bind(('127.0.0.9', 53)); signal.pause()"
    for machine in (*nodes, admin):
        machine.run(f'systemd-run python3 -c "{dead}"')
        machine.run("printf 'nameserver 127.0.0.9\nnameserver 10.0.0.4\n' > /etc/resolv.conf")
    for n, node in enumerate(nodes, 1):
        node.follow("systemd.md#renew")
        node.run(
            r"sed -i -E 's/^(n.) = .*/\1 = \x22\1.example:7201\x22/' /etc/coterie/coterie.toml"
        )
        admin.run(f"coterie members update n{n} n{n}.example:7201")
    for node in nodes:
        node.run("systemctl restart coterie")
    names = "n1.example:7101,n2.example:7101,n3.example:7101"
    admin.run(f"coterie status --wait 2m --endpoints {names}")
    admin.run(f"coterie lock dns --endpoints {names} -- true")
    nodes[0].run("journalctl --unit coterie --grep 'DNS: cannot resolve n2.example'")
