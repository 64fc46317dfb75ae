"""The manual for systemd: one machine, its growth, and three new nodes with the faults of a host."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest

from coterie.version import __version__
from tests.deploy.files import ROOT
from tests.deploy.hosts import booted
from tests.deploy.manual import MARKS, Application, Shell
from tests.docs.pages import blocks_of, text_of
from tests.integration.releases.stored import EARLIER, RELEASES

pytestmark = MARKS

BACKUP = "production-20260301T080000Z-91be04c7.backup"
AS_ADMIN = ". /etc/coterie-admin/admin.sh"
ADDRESSES = "10.0.0.1:7101,10.0.0.2:7101,10.0.0.3:7101"
NAMES = "n1.coterie.example:7101,n2.coterie.example:7101,n3.coterie.example:7101"
# All that the script may change, with the times of the files, and the process of the node.
FOOTPRINT = """
find /etc/coterie /etc/passwd /etc/systemd/system /opt/*/* /usr/local/bin -maxdepth 1 -printf '%p %l %T@\n' 2>&1 || true
readlink /opt/coterie || true
systemctl show --property MainPID coterie
"""
MORE_JOBS = b"""
import subprocess

@app.job
def convert():
    print("converting")
    subprocess.run(["sh", "-c", "until [ -e /tmp/go ]; do sleep 0.1; done"], check=True)
    print("converted")

@app.job(every="1h")
def report():
    pass
"""
# It holds a lock with the default TTL, and puts jobs until its input ends. Then it prints their number.
PRODUCER = """
import itertools, select, sys, shop
with shop.app.client.lock("orders") as lock:
    print(lock.token, flush=True)
    for count in itertools.count():
        if select.select([sys.stdin], [], [], 0.05)[0]:
            break
        shop.welcome.put(f"guest {count}")
    lock.ensure_held()
print(count)
"""


def install_shop(machine: Shell) -> None:
    """Install the application of the manual, with two more functions."""
    machine.follow("systemd.md#application")
    (shop,) = (each for each in blocks_of("", text_of("systemd.md")) if each.title == "shop.py")
    machine.run("cat > /srv/shop/shop.py", shop.text.encode() + MORE_JOBS)


def in_shop(command: str) -> str:
    """Return a command that runs in the environment of the application."""
    settings = (
        "unset ${!COTERIE_*}; set -a; [ ! -e /etc/shop/coterie.env ] || . /etc/shop/coterie.env"
    )
    return f"({settings}; cd /srv/shop; .venv/bin/{command})"


def until_logged(machine: Shell, text: str) -> None:
    """Wait for a line in the log of the worker."""
    machine.until(f"journalctl --unit shop-worker --grep '{text}'", 60)


def point_names(machines: list[Shell], *hosts: int) -> None:
    """Point the three names of the manual to the machines with these numbers."""
    lines = "".join(f"10.0.0.{host} n{n}.coterie.example\n" for n, host in enumerate(hosts, 1))
    for machine in machines:
        machine.run("cat > /etc/hosts", f"127.0.0.1 localhost\n{lines}".encode())


def add_two_nodes(machines: list[Shell]) -> None:
    """Follow the last section of the manual."""
    machines[0].follow("systemd.md#more-certificates")
    with ThreadPoolExecutor() as threads:
        list(threads.map(start_node, machines[1:3], (2, 3)))
    machines[0].follow("systemd.md#grow")
    point_names(machines, 1, 2, 3)


def start_node(machine: Shell, number: int) -> None:
    """Install one of three nodes."""
    machine.follow("systemd.md#node", {"node n1": f"node n{number}"})


# --- one machine ------------------------------------------------------------------------------


@pytest.fixture
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Shell]]:
    """Return five new machines."""
    with booted(5, tmp_path_factory.mktemp("hosts")) as shells:
        yield shells


def test_one_machine_runs_jobs_is_restored_and_leaves_the_loopback_interface(
    machines: list[Shell],
) -> None:
    server, other = machines[0], machines[3]
    assert "coterie init --from-backup" in server.follow("systemd.md#one")
    install_shop(server)
    server.follow("systemd.md#worker")
    until_logged(server, "Welcome, Ann")
    server.follow("systemd.md#deploy")

    # A stop lets a job finish, and the program that it has started.
    server.run(in_shop("python -c 'import shop; shop.convert.put()'"))
    until_logged(server, "converting")
    server.run("systemctl stop --no-block shop-worker")
    server.until("[ $(systemctl show -P SubState shop-worker) = stop-sigterm ]", 20)
    server.run("touch /tmp/go")
    until_logged(server, "converted")
    server.until("! systemctl list-jobs | grep shop-worker")

    # The disk is lost, with the local backups.
    server.run(in_shop("python -c 'import shop; shop.welcome.put(\"Saved\")'"))
    server.follow("systemd.md#one-backups")
    assert ".backup" in server.run("tar --create /var/lib/coterie-backups | tar --list")
    other.follow("systemd.md#fetch")
    server.run("rm /var/lib/coterie-backups/*; systemctl stop coterie")
    assert b"run systemctl start coterie" in server.attempt("timeout 60 coterie dev").stderr
    server.follow("systemd.md#empty")
    newest = other.run("cd /var/backups/coterie; rsync * 10.0.0.1:; ls").split()[-1]
    server.follow("systemd.md#restore", {f"/var/lib/coterie-backups/{BACKUP}": f"~/{newest}"})
    server.run("systemctl start shop-worker")
    until_logged(server, "Welcome, Saved")

    server.follow("systemd.md#leave-loopback")
    server.run(in_shop("python -c 'import shop; shop.welcome.put(\"Kept\")'"))
    point_names(machines, 1, 1, 1)
    server.follow("systemd.md#authority")
    assert "Next: systemctl restart coterie" in server.follow("systemd.md#first")
    server.follow("systemd.md#admin", {ADDRESSES: NAMES})
    server.follow("systemd.md#new-address")
    server.follow("systemd.md#backups")
    server.follow("systemd.md#token", {"10.0.0.5": "10.0.0.1"})
    server.follow("systemd.md#connected")
    until_logged(server, "Welcome, Kept")
    until_logged(server, "Welcome, Bob")
    server.run(in_shop("coterie schedules apply shop:app"))
    server.follow("systemd.md#doctor", {"journalctl": f"{AS_ADMIN}; journalctl"})
    add_two_nodes(machines)
    # An operator may repeat this step. The loops of step 2 do not name the hosts of the clients.
    server.follow("systemd.md#grow")
    server.follow("systemd.md#certificates")
    for node in machines[:3]:
        node.follow("systemd.md#renew")
        node.follow("systemd.md#restart")
        assert "3 voters" in server.run(f"{AS_ADMIN}; coterie status --wait 1m")


def test_one_node_grows_under_a_running_worker_and_then_fails(machines: list[Shell]) -> None:
    first, shop = machines[0], machines[4]
    point_names(machines, 1, 1, 1)
    first.follow("systemd.md#authority")
    first.follow("systemd.md#first")
    first.follow("systemd.md#admin", {ADDRESSES: NAMES})
    first.follow("systemd.md#found")
    first.follow("systemd.md#backups")
    first.follow("systemd.md#token")
    assert "ca.key" not in first.run("ls /etc/coterie")
    install_shop(shop)
    shop.run("cp deploy/shop-worker.service /etc/systemd/system/")
    shop.follow("systemd.md#connected")
    until_logged(shop, "Welcome, Bob")

    def processes() -> list[str]:
        main = "systemctl show --property MainPID"
        return [first.run(f"{main} coterie"), shop.run(f"{main} shop-worker")]

    def greeted() -> set[str]:
        log = shop.run("journalctl --unit shop-worker --output cat")
        return set(re.findall(r"Welcome, guest (\d+)", log))

    before = processes()
    with shop.start(in_shop(f"python -c {shlex.quote(PRODUCER)}")) as producer:
        assert producer.stdout is not None and int(producer.stdout.readline()) > 0
        add_two_nodes(machines)
        assert "3 voters" in first.run(f"{AS_ADMIN}; coterie status --wait 1m")
        assert processes() == before
        # The machine is switched off. 400 puts take longer than the TTL of the lock.
        first.run("ip link set eth0 down")
        until_logged(shop, f"Welcome, guest {len(greeted()) + 400}$")
        count = int(producer.communicate("", 60)[0])
    shop.until(
        f"[ $(journalctl -u shop-worker -o cat --grep 'Welcome, guest' | sort -u | wc -l) = {count} ]",
        60,
    )
    assert greeted() == set(map(str, range(count)))


def test_the_script_changes_nothing_if_an_argument_is_wrong(machines: list[Shell]) -> None:
    machine, admin = machines[0], machines[3]
    admin.follow("systemd.md#authority")
    admin.follow("systemd.md#certificates")
    admin.run("coterie certs ca --dir other; rsync other/ca.pem 10.0.0.1:other.pem")
    admin.run("rsync --archive /etc/coterie-admin/ 10.0.0.1:all/")

    def refused(arguments: str, reason: str, mistake: str = "true") -> None:
        machine.run(f"rm -rf ~/try; cp -a ~/all ~/try; (cd ~/try; {mistake})")
        before = machine.run(FOOTPRINT)
        ended = machine.attempt(f"deploy/install.py {arguments}")
        assert ended.returncode == 1 and reason in ended.stderr.decode(), ended
        assert machine.run(FOOTPRINT) == before

    node = "node n1 --certs ~/try n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3"
    refused(node, "cannot read /root/try/secret", "rm secret")
    refused(node, "is not the key of", "cp n2.key n1.key")
    refused(node, "is not valid for n1", "cp n2.key n1.key; cp n2.pem n1.pem")
    refused(node, "is not valid for n1", "cp ~/other.pem ca.pem")
    refused(node.replace("10.0.0.1", "10.0.0.9"), "is not valid for 10.0.0.9")
    refused(node.replace("node n1", "node n2"), "n2 cannot listen at 10.0.0.2")
    refused("backups", "this machine has no node")
    refused(f"backups --certs ~/try {ADDRESSES}", "cannot read /root/try/backup-token")
    machine.run("systemd-run --unit other python3 -m http.server 7101")
    machine.until("ss --listening --numeric | grep :7101")
    refused("node n1", "127.0.0.1:7101 is in use")
    machine.run("systemctl stop other; deploy/install.py")
    refused(node, 'secret_file: "/root/try/secret"', "echo short > secret")

    machine.run(f"deploy/install.py {node.replace('try', 'all')}")
    assert machine.run("ls /etc/coterie").split() == [
        *("ca.pem", "coterie.toml", "n1.key", "n1.pem", "secret")
    ]
    refused(node, "/etc/coterie/secret differs", "openssl rand -hex 32 > secret")
    refused("node n1", "has listen = 10.0.0.1:7201")
    refused(node.replace("10.0.0.3", "10.0.0.33"), "has peers =")
    refused("backups", "no node without tokens")


def test_the_script_keeps_edits_and_a_failed_upgrade_keeps_the_version(
    machines: list[Shell],
) -> None:
    server = machines[0]
    server.follow("systemd.md#one")
    server.run("coterie jobs put mail hello")
    server.run("echo '# edited' >> /etc/systemd/system/coterie.service")
    server.run("echo 'memory_max = \"1GiB\"' >> /etc/coterie/coterie.toml")
    before, old = server.run(FOOTPRINT), server.run("coterie --version")
    again = server.run("deploy/install.py node n1")
    assert "differs from ours" in again and "Next: coterie status" in again
    assert server.run(FOOTPRINT) == before

    def edit(script: str) -> None:
        server.run(f"rm -rf ~/new; cp -a . ~/new; cd ~/new; {script}")

    version = "sed -i 's/^__version__ = .*/__version__ = \"9.0.0\"/' cluster/coterie/version.py"
    link = server.run("readlink /opt/coterie")
    for fault, reason in {
        "sed -i 's/^click==[0-9.]*/click==0.0.1/' requirements/deploy.lock": "click",
        "echo 'import missing' >> cluster/coterie/app.py": "No module named 'missing'",
        "sed -i 's/memory_max/memory_limit/' cluster/coterie/config/*.py": "refuses the settings",
    }.items():
        edit(f"{version}; {fault}")
        ended = server.attempt("~/new/deploy/install.py")
        assert ended.returncode == 1 and reason in ended.stderr.decode(), ended
        assert server.run("readlink /opt/coterie") == link
    server.follow("systemd.md#restart")
    assert old.split()[-1] in server.follow("systemd.md#wait")

    # The power fails during the installation.
    edit(version)
    server.run(
        "systemd-run --unit upgrade --setenv PIP_NO_INDEX --setenv PIP_FIND_LINKS ~/new/deploy/install.py"
    )
    server.until("journalctl --unit upgrade --grep installing && pgrep -f 'pip install'", 60)
    server.run("systemctl kill --signal KILL upgrade")
    assert server.run("coterie --version") == old

    assert "systemctl restart coterie" in server.follow(
        "systemd.md#upgrade", {"deploy/": "~/new/deploy/"}
    )
    assert "9.0.0" not in server.follow("systemd.md#wait")
    server.follow("systemd.md#restart")
    assert "9.0.0" in server.follow("systemd.md#wait")
    server.follow("systemd.md#one-backups")
    assert "9.0.0" in server.run("coterie --version"), "the old checkout has changed the version"
    # Going back needs no package index.
    server.run("PIP_FIND_LINKS=/nonexistent deploy/install.py")
    server.follow("systemd.md#restart")
    assert "9.0.0" not in server.follow("systemd.md#wait")
    assert "hello" in server.run("coterie jobs list mail -o json")


@pytest.mark.parametrize("release", EARLIER)
def test_an_only_node_of_a_release_needs_the_script_and_a_restart(
    machines: list[Shell], release: str
) -> None:
    server = machines[0]
    sources = subprocess.check_output(["git", "archive", RELEASES[release]], cwd=ROOT)
    server.run("mkdir ~/old && tar --extract --directory ~/old", sources)
    server.follow("systemd.md#one", {"deploy/": "~/old/deploy/"})
    server.run("coterie jobs put mail hello")
    assert __version__ not in server.follow("systemd.md#wait")

    assert "systemctl restart coterie" in server.follow("systemd.md#upgrade")
    server.follow("systemd.md#restart")
    status = server.follow("systemd.md#wait")
    assert __version__ in status and "coterie upgrade finish" in status
    server.follow("systemd.md#finish")
    assert "upgrade finish" not in server.follow("systemd.md#wait")
    assert "hello" in server.run("coterie jobs list mail -o json")


# --- three machines ---------------------------------------------------------------------------


class Site(NamedTuple):
    """The machines of the manual."""

    nodes: list[Shell]
    admin: Shell

    def as_admin(self, block: str, replacements: dict[str, str] | None = None) -> str:
        """Run a block of the section on maintenance."""
        return self.admin.follow(
            block, {"coterie ": f"{AS_ADMIN}; coterie "} | (replacements or {})
        )

    def until_status(self, code: int, text: str) -> None:
        """Wait until `coterie status` exits with this code, and prints this text."""
        self.admin.until(
            f"code=0; coterie status > out || code=$?; cat out; grep '{text}' out; [ $code = {code} ]"
        )


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Follow the steps, up to the backups."""
    with booted(4, tmp_path_factory.mktemp("hosts")) as machines:
        site = Site(machines[:3], admin := machines[3])
        admin.follow("systemd.md#authority")
        admin.follow("systemd.md#certificates")
        with ThreadPoolExecutor() as threads:
            list(threads.map(start_node, site.nodes, (1, 2, 3)))
        admin.follow("systemd.md#admin")
        admin.follow("systemd.md#found")
        admin.run(AS_ADMIN)
        site.nodes[0].follow("systemd.md#doctor")
        # An operator may repeat these steps.
        for _ in range(2):
            admin.follow("systemd.md#authority")
            admin.follow("systemd.md#backups")
        assert ".backup" in admin.run("ls /var/lib/coterie-backups/")
        yield site


@pytest.fixture
def site(installed: Site) -> Iterator[Site]:
    """Return the machines with a healthy cluster. If the test fails, its output has the logs."""
    installed.as_admin("systemd.md#wait")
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
        for node in nodes:
            node.follow("systemd.md#renew")
            node.until("journalctl --unit coterie --grep 'files loaded'")
        for node in nodes:
            node.follow("systemd.md#restart")
            assert " ago" in site.as_admin("systemd.md#wait")
        nodes[1].follow("systemd.md#empty")
        site.as_admin("systemd.md#wait")
        assert shop.put() == 2

    for node in nodes:
        node.run("systemctl stop coterie")
    for node in nodes:
        node.follow("systemd.md#empty")
    newest = admin.run("ls /var/lib/coterie-backups/").split()[-1]
    site.as_admin("systemd.md#restore", {BACKUP: newest})
    shop.check_restored(token)


def test_a_backup_that_fails_is_a_failed_unit(site: Site) -> None:
    admin = site.admin
    assert "coterie-backup.service" in admin.run("systemctl list-timers")
    as_backup = "coterie --token-file /etc/coterie-admin/backup-token"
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
    site.as_admin("systemd.md#wait")
    # By default, systemd gives up after five starts in 10 s.
    node.until(
        "systemctl kill -s KILL coterie || true; [ $(systemctl show -P NRestarts coterie) -gt 8 ]",
        60,
    )
    site.as_admin("systemd.md#wait")
    node.run("sed -i '1i mistake = 1' /etc/coterie/coterie.toml; systemctl restart coterie")
    node.until("systemctl is-failed coterie", 60)
    node.run("sed -i 1d /etc/coterie/coterie.toml; systemctl start coterie")


def test_a_key_is_loaded_when_it_becomes_readable(site: Site) -> None:
    node = site.nodes[0]
    site.admin.follow("systemd.md#certificates", {"--host": "--days 100 --host"})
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
    site.as_admin("systemd.md#wait")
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
