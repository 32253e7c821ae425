"""Virtual machines under QEMU's software emulation. They reach only each other, and the host reaches only their SSH."""

import shlex
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

from tests.machines.image import on_host
from tests.machines.network import Switch
from tests.support.cluster.harness import free_ports

HANG_S = 600
"""An emulated CPU is over ten times slower than the host's."""
FASTER = "norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests systemd.mask=apparmor.service"
"""Options for the kernel. With random addresses, QEMU would translate the shared libraries again for each process."""


class Guest:
    """The machine 10.0.0.`number`; image.sh lists the possible numbers. It writes to its own overlay of `disk`."""

    def __init__(self, directory, disk, switch, number, memory_mb=1024, cores=1):
        self.directory, self.disk, self.switch = directory, disk, switch
        self.number, self.memory_mb, self.cores = number, memory_mb, cores
        self.address = f"10.0.0.{number}"
        (self.ssh_port,) = free_ports(1)
        self.process = None
        directory.mkdir()
        on_host("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", disk / "disk.img", directory / "disk.qcow2")

    def power_on(self, *options):
        """Start QEMU with further `options`. The guest's kernel reports to the file `console`."""
        arguments = f"""
            -accel tcg -cpu Westmere -m {self.memory_mb} -smp {self.cores} -nodefaults -display none
            -serial file:console -drive file=disk.qcow2,if=virtio -device virtio-rng-pci
            -netdev user,id=ssh,restrict=on,ipv6=off,hostfwd=tcp:127.0.0.1:{self.ssh_port}-:22
            -device virtio-net-pci,netdev=ssh,mac=52:54:00:00:02:0f,romfile=
            -netdev {self.switch.connect(self.number)},id=lan
            -device virtio-net-pci,netdev=lan,mac=52:54:00:00:00:{self.number:02x},romfile=
        """.split()
        arguments += ["-kernel", self.disk / "vmlinuz", "-initrd", self.disk / "initrd.img"]
        arguments += ["-append", f"root=/dev/vda rw console=ttyS0 quiet {FASTER}"]
        # setpriv ends QEMU even if the test's process is killed.
        command = ["setpriv", "--pdeathsig=KILL", "qemu-system-x86_64", *arguments, *options]
        self.process = subprocess.Popen(command, cwd=self.directory, stdin=subprocess.DEVNULL)

    def wait_for_ssh(self):
        deadline = time.monotonic() + HANG_S
        while subprocess.run(self.ssh("true"), stdin=subprocess.DEVNULL, capture_output=True).returncode:
            assert self.process.poll() is None, "QEMU has exited"
            assert time.monotonic() < deadline, (self.directory / "console").read_text(errors="replace")
            time.sleep(1)
        print(f"{self.address} has booted after {time.monotonic() - deadline + HANG_S:.0f} s", flush=True)

    def ssh(self, script):
        """Return the command that runs `script` in root's login shell. The first failing line ends it."""
        options = f"""
            BatchMode=yes IdentitiesOnly=yes StrictHostKeyChecking=no UserKnownHostsFile=/dev/null LogLevel=ERROR
            ConnectTimeout=10
            ControlMaster=auto ControlPersist=yes ControlPath={self.switch.directory}/ssh-{self.process.pid}
        """.split()
        login = ["-F", "none", "-i", str(self.disk / "key"), "-p", str(self.ssh_port), "root@127.0.0.1"]
        return ["ssh", *(f"-o{each}" for each in options), *login, shlex.join(["bash", "-lc", f"set -eu\n{script}"])]

    def run(self, script, input="", check=True, timeout_s=HANG_S):
        """Run a shell script, and return its `CompletedProcess`. Commands and durations go to the test's output."""
        started = time.monotonic()
        done = subprocess.run(
            self.ssh(script), input=input, capture_output=True, text=True, errors="replace", timeout=timeout_s
        )
        print(f"{self.address} exit {done.returncode} after {time.monotonic() - started:.0f} s: {script}", flush=True)
        assert not (check and done.returncode), f"{self.address}: {script}\n{done.stdout}{done.stderr}"
        return done

    def write(self, path, text):
        self.run(f"install -D -m 644 /dev/stdin {shlex.quote(path)}", text)

    def copy(self, source, directory):
        """Copy a file or directory of the host into `directory`. `build_disk` is faster for large files."""
        archive = on_host("tar", "-ch", "-C", source.parent, source.name)
        on_host(*self.ssh(f"mkdir -p {directory}; tar -xo -C {directory}"), input=archive)


def cut_power(*guests):
    """Kill QEMU, so that the guests lose whatever they have not written to their disks."""
    processes = [guest.process for guest in guests if guest.process]
    for process in processes:
        process.kill()
    for process in processes:
        process.wait()


def boot(*guests):
    for guest in guests:
        guest.power_on()
    on_each(guests, Guest.wait_for_ssh)


def on_each(guests, function):
    """Call `function` for all guests at once, and return the results."""
    with ThreadPoolExecutor(len(guests)) as pool:
        return list(pool.map(function, guests))


@contextmanager
def running_guests(directory, disk, numbers, **size):
    """Yield booted guests on one network. `size` has the `memory_mb` and `cores` of each."""
    with ExitStack() as stack:
        switch = stack.enter_context(closing(Switch()))
        guests = [Guest(directory / f"guest-{number}", disk, switch, number, **size) for number in numbers]
        stack.callback(cut_power, *guests)
        boot(*guests)
        yield guests
