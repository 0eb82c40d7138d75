package admission

import (
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"slices"

	"github.com/vivarium-go/vivarium/wal/vfs"
)

// certNamesHash is a hash of a certificate's subject and alternative names, which a renewal keeps. It is zero without
// TLS.
type certNamesHash [sha256.Size]byte

func hashCertNames(conn net.Conn) certNamesHash {
	secure, ok := conn.(*tls.Conn)
	if !ok || len(secure.ConnectionState().PeerCertificates) == 0 {
		return certNamesHash{}
	}
	c := secure.ConnectionState().PeerCertificates[0]
	return sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q %q", c.Subject.String(), c.DNSNames, c.IPAddresses, c.URIs, c.EmailAddresses))
}

// ledger maps the id of each server that has proved the join secret to the names in its certificate. It exposes a peer
// that later claims such an id without a proof. Its encoding, in its file and in the handshake, is a count of one byte
// followed by the ids with their hashes.
type ledger map[uint8]certNamesHash

const (
	entryBytes     = 1 + len(certNamesHash{})
	ledgerBytesMax = 1 + 255*entryBytes
)

func (l ledger) append(dst []byte) []byte {
	dst = append(dst, byte(len(l)))
	for _, id := range slices.Sorted(maps.Keys(l)) {
		entry := l[id]
		dst = append(append(dst, id), entry[:]...)
	}
	return dst
}

func decodeLedger(b []byte) (ledger, error) {
	if len(b) == 0 || len(b) != 1+int(b[0])*entryBytes {
		return nil, fmt.Errorf("%d bytes are not a list of servers that have proved the join secret", len(b))
	}
	l := ledger{}
	for entry := range slices.Chunk(b[1:], entryBytes) {
		if entry[0] == 0 {
			return nil, errors.New("server 0 is listed as having proved the join secret")
		}
		l[entry[0]] = certNamesHash(entry[1:])
	}
	return l, nil
}

func loadLedger(fsys vfs.FS, path string) (ledger, error) {
	data, err := vfs.ReadFile(fsys, path, int64(ledgerBytesMax))
	if errors.Is(err, fs.ErrNotExist) {
		return ledger{}, nil
	}
	if err != nil {
		return nil, err
	}
	return decodeLedger(data)
}
