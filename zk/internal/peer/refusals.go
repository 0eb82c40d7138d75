package peer

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/zk/internal/membership"
	"github.com/vivarium-go/vivarium/zk/internal/zab"
)

// The operator of a refused server reads that server's log, and not the refusing one's. So the acceptor sends its
// reason in place of its Info:
//
//	0xffff length(1) text
//
// Earlier releases take that for an Info of an impossible length, and dial again, as they do after a hang-up.
const (
	refusalMark     = 0xffff
	refusalBytesMax = 255
)

var errRefusedByPeer = errors.New("it refuses this server")

// explainEarlyRefusal tells a dialer why its hello is refused, unless it has yet to prove Config.PeerSecret.
func (t *Transport) explainEarlyRefusal(conn net.Conn, h *hello, reason error) {
	if h.version == versionOld || len(t.host.Config.PeerSecret) > 0 {
		return
	}
	if _, err := readInfo(conn); err == nil { // unread bytes would turn the hang-up into a reset, which may drop the text
		writeRefusal(conn, reason)
	}
}

// writeRefusal sends the reason of a refusal. The caller hangs up next, so a failed write does not matter.
func writeRefusal(w io.Writer, reason error) {
	text, isRefusal := strings.CutPrefix(reason.Error(), errPeerRefused.Error()+": ")
	if isRefusal {
		text = text[:min(len(text), refusalBytesMax)]
		_, _ = w.Write(append([]byte{refusalMark >> 8, refusalMark & 0xff, byte(len(text))}, text...))
	}
}

// readRefusal reads what follows refusalMark, and returns it as an error.
func readRefusal(r io.Reader) error {
	var b [1 + refusalBytesMax]byte
	if _, err := io.ReadFull(r, b[:1]); err != nil {
		return err
	}
	text := b[1:][:b[0]]
	if _, err := io.ReadFull(r, text); err != nil {
		return err
	}
	keepPrintable := func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return -1
	}
	return fmt.Errorf("%w, and says: %s", errRefusedByPeer, strings.Map(keepPrintable, string(text)))
}

// Refusal returns why the peer and this server did not accept each other at the last dial, or nil. l may be nil.
func (l *Link) Refusal() error {
	err := l.LastErr()
	refused := errors.Is(err, errRefusedByPeer) || errors.Is(err, errPeerRefused) || errors.Is(err, secret.ErrDiffer)
	if !refused || l.IsConnected() {
		return nil
	}
	return err
}

// refusedError is why a server that claims to be id is rejected. id is 0 if it has not claimed any.
type refusedError struct {
	id  zab.ServerID
	err error
}

func (e *refusedError) Error() string { return e.err.Error() }

func (e *refusedError) Unwrap() error { return e.err }

// refusals records when each rejected server or host was last logged: a rejected server retries at once, forever.
type refusals struct {
	mu       sync.Mutex
	loggedAt map[string]time.Time
}

const (
	refusalInterval = time.Minute
	refusalsMax     = 1024
)

// shouldLog reports whether a rejection should be logged.
func (r *refusals) shouldLog(from net.Addr, err error) bool {
	who, _, splitErr := net.SplitHostPort(from.String())
	if splitErr != nil {
		who = from.String()
	}
	if e, ok := errors.AsType[*refusedError](err); ok && e.id > 0 && e.id <= membership.ServerIDMax {
		who = "server " + strconv.Itoa(int(e.id))
	}
	return r.due(who)
}

// due reports whether enough time has passed to log the same server or host again.
func (r *refusals) due(who string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if at, known := r.loggedAt[who]; known && now.Sub(at) < refusalInterval {
		return false
	}
	if len(r.loggedAt) >= refusalsMax {
		maps.DeleteFunc(r.loggedAt, func(_ string, at time.Time) bool { return now.Sub(at) >= refusalInterval })
	}
	if len(r.loggedAt) >= refusalsMax {
		return false
	}
	r.loggedAt[who] = now
	return true
}
