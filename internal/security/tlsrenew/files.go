package tlsrenew

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// This file reloads a key store and a trust store when their files change. No goroutine polls: a new connection rereads
// the files if the last check is old enough. A store that is incomplete or invalid is logged, and the former one stays
// in use.

// checkInterval is the minimum time between two reads of the files. It also limits how long a connection waits for
// another connection's read.
const checkInterval = time.Second

// Raw is a store before parsing. Changes are found by comparing Raw values, because modification times miss a file
// that was moved into place.
type Raw struct{ Data, Password string }

// Store says how to read a key store or a trust store.
type Store[T any] struct {
	// Name is the store's file, for the log.
	Name string
	// Read returns what the files hold now. Empty Data without an error means that no store is configured.
	Read  func() (Raw, error)
	Parse func(Raw) (T, error)
}

// Files describes the key store and the trust store of a server or a client.
type Files struct {
	Keys  Store[tls.Certificate]
	Trust Store[*x509.CertPool]
	// Once reads the files at Load only.
	Once bool
	// SkipHostname makes dialers accept a trusted certificate for any host name.
	SkipHostname bool
	// Logger reports renewals and rejected files. Nil: the logger passed to LogTo, if any.
	Logger *slog.Logger
}

// content is one version of both stores. It is immutable.
type content struct {
	cert tls.Certificate // Leaf is nil without a key store
	pool *x509.CertPool  // nil without a trust store
}

// source watches the files of one call of Load.
type source struct {
	Files
	loaded      *tls.Config // the configuration that Load has filled from the stores
	latest      atomic.Pointer[content]
	fallbackLog atomic.Pointer[slog.Logger]

	mu struct {
		sync.Mutex
		checked  time.Time     // when the last check began
		checking chan struct{} // closed when the running check ends; nil if none runs
	}

	// The connection that has set mu.checking owns these.
	keys  tracked[tls.Certificate]
	trust tracked[*x509.CertPool]
}

// tracked is the result of the last read of a store.
type tracked[T any] struct {
	raw     Raw
	value   T
	err     error  // why raw has no value
	pending bool   // raw is not in use yet; each check tries it again, since a certificate may become valid later
	logged  string // the last refusal that was logged
}

// load reads a store for the first time.
func (t *tracked[T]) load(s Store[T]) (err error) {
	t.raw, err = s.Read()
	if err != nil || t.raw.Data == "" {
		return err
	}
	t.value, err = s.Parse(t.raw)
	return err
}

// adoptIfChanged reads a store again, and stores a new value in inUse if it is complete and passes accept.
func (t *tracked[T]) adoptIfChanged(s Store[T], inUse *T, accept func(T) error, log *slog.Logger) {
	if err := t.reread(s, accept); err != nil {
		if err.Error() != t.logged {
			t.logged = err.Error()
			log.Warn("TLS store has changed and cannot be used: the former content stays in use", "store", s.Name, "err", err)
		}
		return
	}

	t.logged = ""
	if t.pending {
		*inUse = t.value
		t.pending = false
		log.Info("TLS store was read again", "store", s.Name)
	}
}

// reread reads a store, and parses it if it has changed. It returns an error if the store cannot be read, or if its
// pending content must not be used.
func (t *tracked[T]) reread(s Store[T], accept func(T) error) error {
	raw, err := s.Read()
	if err != nil {
		return err
	}
	if raw != t.raw {
		*t = tracked[T]{raw: raw, pending: true}
		t.value, t.err = s.parseComplete(raw)
	}

	if !t.pending {
		return nil
	}
	if t.err != nil {
		return t.err
	}
	return accept(t.value)
}

// parseComplete is Parse for a file that another process may still be writing.
func (s Store[T]) parseComplete(raw Raw) (value T, _ error) {
	if err := checkComplete(raw.Data); err != nil {
		return value, err
	}
	return s.Parse(raw)
}

// checkComplete refuses PEM with a block that is cut or damaged. Parsers skip such a block, and would return a chain
// without its intermediate or a bundle without its last authority. JKS and PKCS12 have lengths and checksums.
func checkComplete(data string) error {
	if data == "" {
		return errors.New("the file is empty")
	}

	blocks, rest := 0, []byte(data)
	for {
		block, after := pem.Decode(rest)
		if block == nil {
			break
		}
		blocks++
		rest = after
	}

	skippedBlock := strings.Count(data, "-----BEGIN ") > blocks
	endsInCutHeader := strings.Contains("\n"+string(rest), "\n-")
	if blocks > 0 && (skippedBlock || endsInCutHeader) {
		return errors.New("a PEM block is incomplete")
	}
	return nil
}

// checkValidity returns an error if peers would refuse the certificate for its dates.
func checkValidity(leaf *x509.Certificate, now time.Time) error {
	if now.Before(leaf.NotBefore) || now.After(leaf.NotAfter) {
		return fmt.Errorf("the certificate is valid only from %s to %s", leaf.NotBefore.Format(time.RFC3339), leaf.NotAfter.Format(time.RFC3339))
	}
	return nil
}

// current returns the stores' contents, after checking the files if a check is due. Other connections wait for a
// running check, because the previous certificate may have expired while no connection arrived. They wait at most
// checkInterval, in case the file system hangs.
func (s *source) current() *content {
	if s.Once {
		return s.latest.Load()
	}

	s.mu.Lock()
	running := s.mu.checking
	age := time.Since(s.mu.checked)
	if running != nil {
		s.mu.Unlock()
		select {
		case <-running:
		case <-time.After(checkInterval - age):
		}
		return s.latest.Load()
	}
	if age < checkInterval {
		s.mu.Unlock()
		return s.latest.Load()
	}
	done := make(chan struct{})
	s.mu.checking = done
	s.mu.checked = time.Now()
	s.mu.Unlock()

	s.check()

	s.mu.Lock()
	s.mu.checking = nil
	s.mu.Unlock()
	close(done)
	return s.latest.Load()
}

// check renews each store by itself, so that a broken key file does not keep a withdrawn authority trusted.
func (s *source) check() {
	log := cmp.Or(s.Logger, s.fallbackLog.Load(), slog.New(slog.DiscardHandler))
	next := *s.latest.Load()
	if former := next.cert.Leaf; former != nil {
		s.keys.adoptIfChanged(s.Keys, &next.cert, func(c tls.Certificate) error {
			if checkValidity(former, time.Now()) != nil {
				return nil // the certificate in use is not valid either
			}
			return checkValidity(c.Leaf, time.Now())
		}, log)
	}
	if next.pool != nil {
		s.trust.adoptIfChanged(s.Trust, &next.pool, func(*x509.CertPool) error { return nil }, log)
	}
	s.latest.Store(&next)
}
