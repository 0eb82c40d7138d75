package sicknode

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// privilege is a set of things that a fault needs and a machine may not offer.
type privilege int

const (
	packetFilter privilege = 1 << iota // network namespaces, veth and nftables
	loopDevices
)

// The test passes these variables to its second run, inside the namespaces.
const envProgram, envDir, envPrivileges = "SICKNODE_PROGRAM", "SICKNODE_DIR", "SICKNODE_PRIVILEGES"

const ownNamespaces = syscall.CLONE_NEWNET | syscall.CLONE_NEWNS

// probes try each privilege in namespaces that end with the script. $1 is an empty directory.
var probes = map[privilege]string{
	packetFilter: `mount -t tmpfs probe "$1"; touch "$1/net"; unshare --net="$1/net" true
		ip link add name probe type veth peer name eth0 netns "$1/net"; nsenter --net="$1/net" true
		echo 1 >/proc/sys/net/ipv4/ip_forward
		nft 'add table ip probe; add chain ip probe c { type filter hook forward priority 0; }
			add rule ip probe c meta l4proto tcp reject with tcp reset'`,
	loopDevices: `fsfreeze -V >/dev/null; ip link set lo up
		mount -t tmpfs probe "$1"; mkdir "$1/disk"; truncate -s 16M "$1/image"
		mkfs.ext4 -q "$1/image"; mount -o loop "$1/image" "$1/disk"`,
}

// probe returns why this machine does not offer p, or nil.
func probe(t *testing.T, p privilege) error {
	if os.Geteuid() != 0 {
		return errors.New("it needs root")
	}
	cmd := shellCommand(probes[p], t.TempDir())
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: ownNamespaces}
	if out, err := cmd.CombinedOutput(); err != nil {
		return errors.New(strings.Join(strings.Fields(fmt.Sprint(string(out), " ", err)), " "))
	}
	return nil
}

// runInNamespaces runs the test again, with the same flags, in a mount and a network namespace of its own.
func runInNamespaces(t *testing.T, program string, have privilege) {
	args := []string{"-test.run=^" + t.Name() + "$", "-test.v"}
	cmd := exec.Command("/proc/self/exe", append(args, ownFlags()...)...)
	cmd.Env = append(os.Environ(), envProgram+"="+program, envDir+"="+t.TempDir(), fmt.Sprint(envPrivileges, "=", int(have)))
	cmd.Stdout = t.Output()
	cmd.Stderr = cmd.Stdout
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: ownNamespaces, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		t.Fatalf("the run in namespaces: %v", err)
	}
}

func shellCommand(script string, args ...string) *exec.Cmd {
	return exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...)
}

// shell runs a script with args as $1, $2 and so on.
func shell(t *testing.T, script string, args ...string) {
	t.Helper()
	out, err := shellCommand(script, args...).CombinedOutput()
	require.NoError(t, err, "%s %q: %s", script, args, out)
}

// enterSandbox prepares the new namespaces. With dir in memory, a busy disk of the machine is no fault of a node.
func enterSandbox(t *testing.T, dir string) {
	shell(t, `ip link set lo up; mount -t tmpfs -o size=4g sicknode "$1"`, dir)
}

// attachNetwork gives each node a network namespace and a subnet. The test's own namespace, where the clients run,
// routes between them, and leads nowhere else.
func attachNetwork(t *testing.T, dir string, nodes []*node) {
	shell(t, `echo 1 >/proc/sys/net/ipv4/ip_forward; nft 'add table ip faults
		add chain ip faults peers { type filter hook forward priority 0; }
		add chain ip faults clients { type filter hook input priority 0; }'`)
	for _, n := range nodes {
		n.netns = filepath.Join(dir, fmt.Sprint("net", n.id))
		n.host = fmt.Sprintf("198.18.%d.2", n.id)
		shell(t, `touch "$1"; unshare --net="$1" true
			ip link add name "node$2" type veth peer name eth0 netns "$1"
			ip address add "$4/24" dev "node$2"; ip link set "node$2" up
			nsenter --net="$1" sh -ec "ip link set lo up; ip address add $3/24 dev eth0; ip link set eth0 up
				ip route add default via $4"`, n.netns, fmt.Sprint(n.id), n.host, fmt.Sprintf("198.18.%d.1", n.id))
	}
}

// attachDisks mounts a file system of its own on each node's volume. The kernel frees the loop devices with the mounts.
//
// A frozen file system would outlive the namespace, and so would the processes that wait for it. So a shell in a
// session of its own waits for the end of this process, however that comes, and then thaws all volumes.
func attachDisks(t *testing.T, nodes []*node) {
	var volumes []string
	for _, n := range nodes {
		shell(t, `truncate -s 1G "$1.image"; mkfs.ext4 -q -m 0 "$1.image"; mount -o loop "$1.image" "$1"`, n.volume)
		volumes = append(volumes, n.volume)
	}
	thawer := shellCommand(`trap '' HUP INT TERM; cat; for volume; do fsfreeze -u "$volume" || true; done`, volumes...)
	thawer.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	alive, err := thawer.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, thawer.Start())
	t.Cleanup(func() {
		require.NoError(t, errors.Join(alive.Close(), thawer.Wait()))
	})
}

// The requests FIFREEZE and FITHAW of linux/fs.h.
const ioctlFreeze, ioctlThaw = 0xc0045877, 0xc0045878

// volumeIoctl freezes or thaws a volume. A child process could still freeze it after this one has been killed.
func volumeIoctl(t *testing.T, volume string, request uintptr) {
	dir, err := os.Open(volume)
	require.NoError(t, err)
	defer dir.Close()
	_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, dir.Fd(), request, 0)
	require.Zero(t, errno, "ioctl %#x on %s: %v", request, volume, errno)
}
