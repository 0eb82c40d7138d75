package tlsrenew_test

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/memnet"
	"github.com/vivarium-go/vivarium/internal/security/tlskeys"
	"github.com/vivarium-go/vivarium/internal/security/tlsrenew"
	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
)

// party has a key store and a trust store.
type party struct {
	*testing.T
	keys, trust string
}

func newParty(t *testing.T, ca *testcert.Authority, name string) *party {
	dir := t.TempDir()
	return &party{t, testcert.Join(filepath.Join(dir, "keys"), ca.Issue(name, "host")), testcert.Join(filepath.Join(dir, "trust"), ca.File)}
}

func (p *party) settings() tlskeys.Keys {
	return tlskeys.Keys{"keyStore.location": p.keys, "trustStore.location": p.trust}
}

// load returns a configuration that asks clients for no certificate.
func (p *party) load() *tls.Config {
	c, err := p.settings().Client()
	require.NoError(p, err)
	return c
}

// put replaces a store and waits until new connections use it.
func put(store string, files ...string) {
	testcert.Join(store, files...)
	time.Sleep(time.Second)
}

func read(t *testing.T, path string) []byte {
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	return data
}

func poolOf(t *testing.T, ca *testcert.Authority) *x509.CertPool {
	pool := x509.NewCertPool()
	require.True(t, pool.AppendCertsFromPEM(read(t, ca.File)))
	return pool
}

// outcome is what both ends know after a handshake.
type outcome struct {
	server, client string // the common names that the other end has seen
	state          tls.ConnectionState
	err            error
}

// handshake connects two configurations as they are.
func handshake(t *testing.T, server, client *tls.Config) (o outcome) {
	network := memnet.New()
	l, err := network.Listen(t.Context(), "tcp", "host:1")
	require.NoError(t, err)
	defer l.Close()
	dialed, err := network.DialContext(t.Context(), "tcp", "host:1")
	require.NoError(t, err)
	accepted, err := l.Accept()
	require.NoError(t, err)
	s, c := tls.Server(accepted, server), tls.Client(dialed, client)
	var wg sync.WaitGroup
	wg.Go(func() { o.err = s.Handshake(); _ = accepted.Close() })
	_, err = io.ReadAll(c) // takes a ticket too
	_ = dialed.Close()
	wg.Wait()
	name := func(c *tls.Conn) string {
		if certs := c.ConnectionState().PeerCertificates; len(certs) > 0 {
			return certs[0].Subject.CommonName
		}
		return ""
	}
	return outcome{name(c), name(s), s.ConnectionState(), errors.Join(o.err, err)}
}

// connect connects two configurations as our listeners and dialers do.
func connect(t *testing.T, server, client *tls.Config) outcome {
	dialing, err := tlsrenew.Dialing(client, nil, "host:1")
	require.NoError(t, err)
	return handshake(t, tlsrenew.Serving(server), dialing)
}

func requiring(c *tls.Config) *tls.Config {
	c = c.Clone()
	c.ClientAuth = tls.RequireAndVerifyClientCert
	return c
}

var errVeto = errors.New("veto")

// Each setting refuses a connection that succeeds without it, before and after a renewal of all files.
func TestSettingsTakeEffect(t *testing.T) {
	ca, other := testcert.New(t.TempDir()), testcert.New(t.TempDir())
	foreign := newParty(t, other, "foreign").load().Certificates
	vetoPeer := func([][]byte, [][]*x509.Certificate) error { return errVeto }
	for name, change := range map[string]func(server, client *tls.Config){
		"ClientAuth":                   func(_, c *tls.Config) { c.Certificates = nil },
		"ClientCAs":                    func(s, _ *tls.Config) { s.ClientCAs = poolOf(t, other) },
		"RootCAs":                      func(_, c *tls.Config) { c.RootCAs = poolOf(t, other) },
		"server Certificates":          func(s, _ *tls.Config) { s.Certificates = foreign },
		"client Certificates":          func(_, c *tls.Config) { c.Certificates = foreign },
		"server MinVersion":            func(s, c *tls.Config) { s.MinVersion, c.MaxVersion = tls.VersionTLS13, tls.VersionTLS12 },
		"client MinVersion":            func(s, c *tls.Config) { c.MinVersion, s.MaxVersion = tls.VersionTLS13, tls.VersionTLS12 },
		"NextProtos":                   func(s, c *tls.Config) { s.NextProtos, c.NextProtos = []string{"a"}, []string{"b"} },
		"server VerifyConnection":      func(s, _ *tls.Config) { s.VerifyConnection = func(tls.ConnectionState) error { return errVeto } },
		"client VerifyConnection":      func(_, c *tls.Config) { c.VerifyConnection = func(tls.ConnectionState) error { return errVeto } },
		"server VerifyPeerCertificate": func(s, _ *tls.Config) { s.VerifyPeerCertificate = vetoPeer },
		"client VerifyPeerCertificate": func(_, c *tls.Config) { c.VerifyPeerCertificate = vetoPeer },
		"client Time":                  func(_, c *tls.Config) { c.Time = func() time.Time { return time.Unix(1, 0) } },
		"wrapped GetConfigForClient": func(s, _ *tls.Config) {
			inner := s.GetConfigForClient
			s.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
				c, err := inner(hello)
				c.VerifyPeerCertificate = vetoPeer
				return c, err
			}
		},
	} {
		for _, verifyHost := range []string{"true", "false"} {
			synctest.Test(t, func(t *testing.T) {
				p := newParty(t, ca, "first")
				keys := p.settings()
				keys["hostnameVerification"] = verifyHost
				loaded, err := keys.Client()
				require.NoError(t, err)
				server, client := requiring(loaded), loaded.Clone()
				change(server, client)
				for _, want := range []string{"first", "second"} {
					require.Error(t, connect(t, server, client).err, "%s, %s", name, want)
					plain := connect(t, requiring(loaded), loaded)
					require.NoError(t, plain.err)
					require.Equal(t, []string{want, want}, []string{plain.server, plain.client})
					put(p.trust, ca.File, testcert.New(t.TempDir()).File)
					put(p.keys, ca.Issue("second", "host"))
				}
			})
		}
	}
}

func TestAddedAuthorityStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, other := testcert.New(t.TempDir()), testcert.New(t.TempDir())
		p := newParty(t, ca, "client")
		client := p.load()
		client.RootCAs.AppendCertsFromPEM(read(t, other.File))
		put(p.trust, ca.File, testcert.New(t.TempDir()).File)
		require.NoError(t, connect(t, newParty(t, other, "server").load(), client).err)
	})
}

// Without the check of the host name the chain is verified all the same, whatever checks the caller adds.
func TestChainIsVerifiedWithoutHostname(t *testing.T) {
	ca := testcert.New(t.TempDir())
	keys := newParty(t, ca, "client").settings()
	keys["hostnameVerification"] = "false"
	client, err := keys.Client()
	require.NoError(t, err)
	trusted, untrusted := newParty(t, ca, "server").load(), newParty(t, testcert.New(t.TempDir()), "server").load()
	client.ServerName = "elsewhere"
	client.VerifyPeerCertificate = func([][]byte, [][]*x509.Certificate) error { return nil }
	require.NoError(t, handshake(t, trusted, client).err, "another library's dialer")
	require.Error(t, handshake(t, untrusted, client).err, "another library's dialer")
	client.VerifyConnection = func(tls.ConnectionState) error { return nil }
	require.NoError(t, connect(t, trusted, client).err)
	require.Error(t, connect(t, untrusted, client).err)
}

func TestOtherServersKeepSettingsAndRenew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := testcert.New(t.TempDir())
		p := newParty(t, ca, "first")
		server, client := requiring(p.load()), p.load()
		client.ServerName = "host"
		put(p.keys, ca.Issue("second", "host"))
		got := handshake(t, server, client)
		require.NoError(t, got.err)
		require.Equal(t, "second", got.server)
		client.Certificates = nil
		require.ErrorContains(t, handshake(t, server, client).err, "certificate required")

		strict, err := p.settings().Server(true)
		require.NoError(t, err)
		delegating := &tls.Config{GetConfigForClient: strict.GetConfigForClient}
		require.ErrorContains(t, connect(t, delegating, client).err, "certificate required")
		require.NoError(t, connect(t, delegating, p.load()).err)
	})
}

// A configuration may have the loaded callback without the mark. Its own checks and the loaded ones all hold, with our
// listeners and with those of other libraries, and the files are followed.
func TestConfigurationsWithoutTheMark(t *testing.T) {
	ca, other := testcert.New(t.TempDir()), testcert.New(t.TempDir())
	vetoPeer := func([][]byte, [][]*x509.Certificate) error { return errVeto }
	for _, derive := range []func(loaded *tls.Config) *tls.Config{
		func(loaded *tls.Config) *tls.Config {
			return &tls.Config{GetConfigForClient: loaded.GetConfigForClient}
		},
		func(loaded *tls.Config) *tls.Config {
			c := loaded.Clone()
			//lint:ignore SA1019 programs still call it
			c.BuildNameToCertificate()
			return c
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newParty(t, ca, "first")
			client := newParty(t, ca, "client").load()
			client.ServerName, client.MaxVersion = "host", tls.VersionTLS12
			for name, change := range map[string]func(*tls.Config){
				"ClientCAs":             func(c *tls.Config) { c.ClientAuth, c.ClientCAs = tls.RequireAndVerifyClientCert, poolOf(t, other) },
				"MinVersion":            func(c *tls.Config) { c.MinVersion = tls.VersionTLS13 },
				"VerifyConnection":      func(c *tls.Config) { c.VerifyConnection = func(tls.ConnectionState) error { return errVeto } },
				"VerifyPeerCertificate": func(c *tls.Config) { c.ClientAuth, c.VerifyPeerCertificate = tls.RequireAnyClientCert, vetoPeer },
			} {
				loaded, own := p.load(), derive(p.load())
				change(loaded)
				change(own)
				for _, server := range []*tls.Config{own, derive(loaded)} {
					require.Error(t, connect(t, server, client).err, name)
					require.Error(t, handshake(t, server, client).err, name)
				}
			}

			server := requiring(derive(p.load()))
			put(p.keys, ca.Issue("second", "host"))
			for _, got := range []outcome{connect(t, server, client), handshake(t, server, client)} {
				require.NoError(t, got.err)
				require.Equal(t, "second", got.server)
			}
			put(p.trust, other.File)
			require.Error(t, connect(t, server, client).err)
			require.Error(t, handshake(t, server, client).err)
		})
	}
}

// One configuration serves and dials, and its callback refuses the names of other hosts.
func TestCallbackForServersOnly(t *testing.T) {
	loaded := newParty(t, testcert.New(t.TempDir()), "peer").load()
	c := &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return nil, errVeto }}
	_, err := tlsrenew.Dialing(c, nil, "host:1")
	require.ErrorIs(t, err, errVeto)
	c.Certificates, c.RootCAs = loaded.Certificates, loaded.RootCAs
	require.NoError(t, connect(t, requiring(loaded), c).err)
}

func TestRequiredCertificateIsNotLifted(t *testing.T) {
	ca := testcert.New(t.TempDir())
	own := newParty(t, ca, "server").load()
	anonymous := &tls.Config{RootCAs: own.RootCAs, ServerName: "host"}
	selfMade := anonymous.Clone()
	selfMade.Certificates = newParty(t, testcert.New(t.TempDir()), "server").load().Certificates
	for _, lax := range []tls.ClientAuthType{tls.NoClientCert, tls.RequestClientCert, tls.RequireAnyClientCert} {
		server := &tls.Config{ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: own.ClientCAs}
		server.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) {
			return &tls.Config{Certificates: own.Certificates, ClientAuth: lax}, nil
		}
		require.Error(t, connect(t, server, anonymous).err)
		require.Error(t, connect(t, server, selfMade).err)
		good := connect(t, server, own)
		require.NoError(t, good.err)
		require.NoError(t, tlsrenew.CheckClient(server, &good.state))

		unguarded := handshake(t, server, selfMade)
		require.NoError(t, unguarded.err)
		require.ErrorContains(t, tlsrenew.CheckClient(server, &unguarded.state), "none that was verified")
	}
}

func TestChangeOfAuthority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, next := testcert.New(t.TempDir()), testcert.New(t.TempDir())
		a, b := newParty(t, old, "a"), newParty(t, old, "b")
		server, client := requiring(a.load()), b.load()
		left := newParty(t, old, "left")
		put(left.trust, old.File, next.File)
		for _, step := range []func(p *party){
			func(p *party) { put(p.trust, old.File, next.File) },
			func(p *party) { put(p.keys, next.Issue("renewed", "host")) },
			func(p *party) { put(p.trust, next.File) },
		} {
			for _, p := range []*party{a, b} {
				step(p)
				require.NoError(t, connect(t, server, client).err)
			}
		}
		require.Error(t, connect(t, server, left.load()).err)
		require.Error(t, connect(t, left.load(), client).err)
	})
}

// Files are cut at every byte, as a reader may find them while they are written.
func TestHalfWrittenFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, other := testcert.New(t.TempDir()), testcert.New(t.TempDir())
		p := newParty(t, ca, "first")
		c := p.load()
		now := func() *tls.Config {
			time.Sleep(time.Second)
			out, err := tlsrenew.Dialing(c, nil, "host:1")
			require.NoError(t, err)
			return out
		}
		leaf, first := read(t, ca.Issue("second", "host")), read(t, other.File)
		for store, head := range map[string][]byte{p.keys: leaf, p.trust: first} {
			whole := append(bytes.Clone(head), read(t, ca.File)...)
			for n := range len(whole) - 1 {
				if n == len(head)-1 || n == len(head) {
					continue // a complete file of its own
				}
				require.NoError(t, os.WriteFile(store, whole[:n], 0o600))
				got := now()
				require.Equal(t, "first", got.Certificates[0].Leaf.Subject.CommonName, n)
				require.True(t, got.RootCAs.Equal(poolOf(t, ca)), n)
			}
		}
		require.NoError(t, os.WriteFile(p.keys, leaf, 0o600))
		require.Equal(t, "second", now().Certificates[0].Leaf.Subject.CommonName, "the trust store is still cut")
	})
}

func TestUnusableKeyStores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := testcert.New(t.TempDir())
		p := newParty(t, ca, "first")
		server, client := p.load(), &tls.Config{RootCAs: poolOf(t, ca)}
		var log strings.Builder
		tlsrenew.LogTo(server, slog.New(slog.NewTextHandler(&log, nil)))
		stays := func(reason string) {
			for range 3 {
				time.Sleep(time.Second)
				got := connect(t, server, client)
				require.NoError(t, got.err)
				require.Equal(t, "first", got.server)
			}
			require.Equal(t, 1, strings.Count(log.String(), "\n"), log.String())
			require.Contains(t, log.String(), reason)
			log.Reset()
		}
		key, _, _ := strings.Cut(string(read(t, p.keys)), "-----BEGIN CERT")
		_, cert, _ := strings.Cut(string(read(t, ca.Issue("second", "host"))), "-----END PRIVATE KEY-----\n")
		require.NoError(t, os.WriteFile(p.keys, []byte(key+cert), 0o600))
		stays("another key's")
		require.NoError(t, os.Remove(p.keys))
		_, missing := os.Stat(p.keys)
		stays(strings.Trim(strconv.Quote(missing.Error()), `"`))
		ca.NotAfter = time.Now().Add(-time.Hour)
		put(p.keys, ca.Issue("expired", "host"))
		stays("valid only")
		ca.NotBefore, ca.NotAfter = time.Now().Add(time.Hour), time.Now().Add(2*time.Hour)
		put(p.keys, ca.Issue("early", "host"))
		stays("valid only")

		time.Sleep(time.Hour)
		end, ok := tlsrenew.Expiry(server)
		require.True(t, ok)
		require.True(t, end.Equal(ca.NotAfter), end)
		require.Equal(t, "early", connect(t, server, client).server)
	})
}

// Connections wait for a slow read of the files, and not for one that hangs.
func TestConnectionsDuringARead(t *testing.T) {
	ca := testcert.New(t.TempDir())
	for delay, want := range map[time.Duration]string{time.Second / 2: "second", time.Hour: "first"} {
		synctest.Test(t, func(t *testing.T) {
			var reads atomic.Int32
			c := &tls.Config{}
			require.NoError(t, tlsrenew.Load(c, tlsrenew.Files{
				Keys: tlsrenew.Store[tls.Certificate]{
					Read: func() (tlsrenew.Raw, error) {
						name := ""
						if reads.Add(1) > 1 {
							name = "second"
							time.Sleep(delay)
						}
						return tlsrenew.Raw{Data: string(read(t, ca.Issue(cmp.Or(name, "first"))))}, nil
					},
					Parse: func(raw tlsrenew.Raw) (tls.Certificate, error) {
						return tls.X509KeyPair([]byte(raw.Data), []byte(raw.Data))
					},
				},
				Trust: tlsrenew.Store[*x509.CertPool]{Read: func() (tlsrenew.Raw, error) { return tlsrenew.Raw{}, nil }},
			}))
			time.Sleep(time.Second)
			var wg sync.WaitGroup
			defer wg.Wait()
			wg.Go(func() { tlsrenew.Expiry(c) })
			synctest.Wait()
			got, err := tlsrenew.Dialing(c, nil, "host:1")
			require.NoError(t, err)
			require.Equal(t, want, got.Certificates[0].Leaf.Subject.CommonName)
			require.EqualValues(t, 2, reads.Load())
		})
	}
}

func TestCanServe(t *testing.T) {
	c, err := tlskeys.Keys{"trustStore.location": testcert.New(t.TempDir()).File}.Client()
	require.NoError(t, err)
	require.False(t, tlsrenew.CanServe(c.Clone()))
	c.GetConfigForClient = func(*tls.ClientHelloInfo) (*tls.Config, error) { return nil, errVeto }
	require.True(t, tlsrenew.CanServe(c))
}
