package vfs

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSpaceIsCountedInFragments(t *testing.T) {
	require.EqualValues(t, 4096, blockBytes(&syscall.Statfs_t{Bsize: 1 << 20, Frsize: 4096}), "virtiofs")
	require.EqualValues(t, 1024, blockBytes(&syscall.Statfs_t{Bsize: 1024}), "a file system that reports no fragment size")
}
