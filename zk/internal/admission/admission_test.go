package admission

import (
	"bytes"
	"crypto/sha256"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// recorded is a connection that replays fixed bytes from its peer.
type recorded struct {
	net.Conn
	io.Reader
	sent bytes.Buffer
}

func (r *recorded) Read(b []byte) (int, error)  { return r.Reader.Read(b) }
func (r *recorded) Write(b []byte) (int, error) { return r.sent.Write(b) }

func openGate(fsys vfs.FS) *Gate {
	return Open(Config{
		Secret: []byte("secret"), FS: fsys, Dir: ".", Logger: slog.New(slog.DiscardHandler),
		Others: func() []uint8 { return []uint8{2} }, Learned: func(uint8) {},
	})
}

func TestLedgerFormat(t *testing.T) {
	require.Equal(t, append([]byte{1, 7, 9}, make([]byte, 31)...), ledger{7: {9}}.append(nil))
	rng := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		l := ledger{}
		for range rng.IntN(600) {
			l[uint8(1+rng.IntN(255))] = certNamesHash{byte(rng.Int())}
		}
		data := l.append(nil)
		back, err := decodeLedger(data)
		require.NoError(t, err)
		require.Equal(t, l, back)
		_, err = decodeLedger(data[:rng.IntN(len(data))])
		require.Error(t, err)
	}
}

func TestLedgerOutlivesARestart(t *testing.T) {
	disk := vfs.NewMem()
	require.NoError(t, openGate(disk).Admit(Peer{ID: 2, Listed: true}))
	openGate(disk).record(2, certNamesHash{}, nil)
	require.ErrorContains(t, openGate(disk).Admit(Peer{ID: 2, Listed: true}), "has not proved")
	require.NoError(t, vfs.WriteFile(disk, LedgerFile, []byte("damaged")))
	require.Empty(t, openGate(disk).ledger())
}

// No bytes that are fixed beforehand prove the secret, and a wrong proof gets nothing to guess passwords against.
func FuzzExchange(f *testing.F) {
	f.Add(make([]byte, 100), true)
	f.Add(bytes.Repeat([]byte{0xff}, 100), false)
	f.Fuzz(func(t *testing.T, data []byte, dialed bool) {
		g, conn := openGate(vfs.NewMem()), &recorded{Reader: bytes.NewReader(data)}
		require.Error(t, g.Admit(Peer{Conn: conn, ID: 2, Dialed: dialed, HasSecret: true}))
		require.Empty(t, g.ledger())
		if sent := conn.sent.Bytes(); !dialed && len(sent) > nonceBytes {
			require.Equal(t, make([]byte, sha256.Size+1), sent[nonceBytes:])
		}
		_, _ = decodeLedger(data)
	})
}
