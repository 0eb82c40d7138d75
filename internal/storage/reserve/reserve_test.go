package reserve

import (
	"bytes"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

func TestWritesDrawOnTheReserveDownToTheirPolicy(t *testing.T) {
	disk, drawn := vfs.NewMem(), 0
	r := Open(disk, FileName, func(error) { drawn++ })
	defer r.Close()
	require.NoError(t, r.Grow(4*Step))
	f, err := r.Guard(disk, func(string, int) int64 { return 2 * Step }).OpenFile("1.seg", os.O_RDWR|os.O_CREATE, 0o600)
	require.NoError(t, err)
	defer f.Close()
	disk.SetCapacity(disk.Used())

	_, err = f.WriteAt(make([]byte, 100), 0)
	require.True(t, NoSpace(err), "a preallocation gets nothing")
	require.Equal(t, int64(4*Step), r.Size())

	_, err = f.WriteAt([]byte("record"), 0)
	require.NoError(t, err)
	require.Equal(t, int64(3*Step), r.Size())

	_, err = f.WriteAt(bytes.Repeat([]byte("x"), 3*Step), 0)
	require.True(t, NoSpace(err))
	require.Equal(t, int64(2*Step), r.Size())
	require.Equal(t, 3, drawn)
}
