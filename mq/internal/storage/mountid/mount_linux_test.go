package mountid

import (
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestID(t *testing.T) {
	dir := t.TempDir()
	require.Empty(t, ID(filepath.Join(dir, "absent")))
	image, volume, bound := filepath.Join(dir, "image"), filepath.Join(dir, "volume"), filepath.Join(dir, "bound")
	run := func(args ...string) error { return exec.Command(args[0], args[1:]...).Run() }
	runtime.LockOSThread() // for good: the thread gets a namespace of mounts, and ends with the test
	if syscall.Unshare(syscall.CLONE_NEWNS) != nil || run("mount", "--make-rprivate", "/") != nil ||
		run("mkfs.ext4", "-q", image, "8M") != nil || run("mkdir", volume, bound) != nil || run("mount", "-o", "loop", image, volume) != nil {
		t.Skip("needs root, mkfs.ext4 and a loop device")
	}
	defer func() { require.NoError(t, run("umount", volume)) }()
	if _, err := os.Stat("/sys/fs/ext4"); err != nil {
		t.Skip("needs /sys")
	}
	first := ID(volume)
	require.NotEmpty(t, first)

	require.NoError(t, run("mount", "--bind", volume, bound))
	inContainer := ID(bound)
	require.NoError(t, run("umount", bound))
	require.Equal(t, first, inContainer)

	require.NoError(t, run("umount", volume))
	require.NoError(t, run("mount", "-o", "loop", image, volume))
	require.NotEqual(t, first, ID(volume))
}
