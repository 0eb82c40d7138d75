package syserr

import (
	"fmt"
	"net"
	"runtime"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestErrorsOfRealSockets(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	client, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	server, err := listener.Accept()
	require.NoError(t, err)

	_, err = net.Dial("tcp", client.LocalAddr().String()) // the port is taken, and nothing listens there
	require.True(t, Refused.Has(err), err)

	err = server.Close()
	for err == nil { // the first write provokes the reset
		_, err = client.Write([]byte("unread"))
	}
	require.True(t, HungUp.Has(err), err)
	require.False(t, Refused.Has(err), err)
}

// 23 is a bad sector on Windows, and a lack of descriptors on Unix.
func TestNumbersBelongToTheirSystem(t *testing.T) {
	err := fmt.Errorf("read: %w", syscall.Errno(23))
	onWindows := runtime.GOOS == "windows"
	require.Equal(t, onWindows, IO.Has(err))
	require.Equal(t, onWindows, IO.InText(err.Error()))
	require.Equal(t, !onWindows, NoDescriptor.Has(err))
	require.True(t, IO.Has(syscall.EIO))
}
