//go:build integration

package server_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"io"
	"math/big"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/release"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk/internal/server"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// authority signs certificates of servers.
type authority struct {
	t    *testing.T
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

func newAuthority(t *testing.T) *authority {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return &authority{t: t, cert: cert, key: key}
}

// config is that of a server whose certificate names host.
func (a *authority) config(host string) *tls.Config {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(a.t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(2), NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour), DNSNames: []string{host},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, &key.PublicKey, a.key)
	require.NoError(a.t, err)
	pool := x509.NewCertPool()
	pool.AddCert(a.cert)
	return &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, RootCAs: pool, ClientCAs: pool,
	}
}

// Servers that prove who they are form an ensemble; one that cannot is no part of
// it, and its attempts harm nobody (S2, S3).
func TestPeersKnowEachOther(t *testing.T) {
	for _, c := range []struct {
		name string
		edit func(a *authority, cfg *servercfg.Config, host string)
		last func(a *authority, cfg *servercfg.Config) // makes the third server untrusted
	}{
		{
			"secret",
			func(_ *authority, cfg *servercfg.Config, _ string) { cfg.PeerSecret = []byte("right") },
			func(_ *authority, cfg *servercfg.Config) { cfg.PeerSecret = []byte("wrong") },
		}, {
			"no-secret",
			func(_ *authority, cfg *servercfg.Config, _ string) { cfg.PeerSecret = []byte("right") },
			func(_ *authority, cfg *servercfg.Config) { cfg.PeerSecret = nil },
		}, {
			"tls-other-host",
			func(a *authority, cfg *servercfg.Config, host string) { cfg.PeerTLS = a.config(host) },
			func(a *authority, cfg *servercfg.Config) { cfg.PeerTLS = a.config("zk-2") },
		}, {
			"tls-other-authority",
			func(a *authority, cfg *servercfg.Config, host string) { cfg.PeerTLS = a.config(host) },
			func(a *authority, cfg *servercfg.Config) { cfg.PeerTLS = newAuthority(a.t).config("zk-3") },
		}, {
			"tls-none",
			func(a *authority, cfg *servercfg.Config, host string) { cfg.PeerTLS = a.config(host) },
			func(_ *authority, cfg *servercfg.Config) { cfg.PeerTLS = nil },
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newAuthority(t)
				untrusted := true
				f := newFlock(t, func(cfg *servercfg.Config) {
					host, _, err := net.SplitHostPort(cfg.Clients[0].Address)
					require.NoError(t, err)
					c.edit(a, cfg, host)
					if cfg.ID == 3 && untrusted {
						c.last(a, cfg)
					}
				})
				for id := int64(1); id <= 3; id++ {
					f.start(id, true, specs(1, 2, 3)...)
				}
				f.ready(1, 2)
				epoch := f.servers[f.leader()].Status().Epoch
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				defer cancel()
				require.Error(t, f.servers[3].Ready(ctx))
				require.Equal(t, epoch, f.servers[f.leader()].Status().Epoch, "no election because of it")
				require.NoError(t, f.servers[3].Close())
				untrusted = false
				f.start(3, false, specs(1, 2, 3)...)
				f.ready(3)
			})
		})
	}
}

// A server with a certificate of its own cannot say that it is another one, nor
// can bytes of an earlier conversation prove the secret.
func TestPeerCannotPose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		f := newFlock(t, func(cfg *servercfg.Config) {
			host, _, err := net.SplitHostPort(cfg.Clients[0].Address)
			require.NoError(t, err)
			cfg.PeerTLS, cfg.PeerSecret = a.config(host), []byte("secret")
		})
		for id := int64(1); id <= 3; id++ {
			f.start(id, true, specs(1, 2, 3)...)
		}
		f.ready(1, 2, 3)
		say := func(host string, hello, more []byte) []byte {
			raw, err := f.memory.DialContext(t.Context(), "tcp", "zk-1:2888")
			require.NoError(t, err)
			cfg := a.config(host)
			cfg.ServerName = "zk-1"
			conn := tls.Client(raw, cfg)
			require.NoError(t, conn.Handshake())
			_, err = conn.Write(append(hello, more...))
			require.NoError(t, err)
			answer, _ := io.ReadAll(conn) // until it hangs up
			require.NoError(t, raw.Close())
			return answer
		}
		require.Empty(t, say("zk-3", server.PeerHello(2, 1, "", true), nil), "the certificate is another server's")
		require.Empty(t, say("zk-3", server.PeerHello(3, 2, "", true), nil), "not for this server")
		require.Empty(t, say("zk-9", server.PeerHello(9, 1, "zk-3:2888", true), nil), "an address of somebody else")
		require.Empty(t, say("zk-3", server.PeerHello(3, 1, "", false), nil), "no secret")
		challenge := say("zk-3", server.PeerHello(3, 1, "", true), make([]byte, 32))
		require.Len(t, challenge, server.PeerNonceBytes+32)
		again := say("zk-3", server.PeerHello(3, 1, "", true), challenge[server.PeerNonceBytes:])
		require.Len(t, again, server.PeerNonceBytes+32)
		require.NotEqual(t, challenge, again, "no challenge comes twice")
		f.ready(1, 2, 3)
	})
}

// Server 2 answers with the Info of a release before 9cc9fad, and server 3 dials with the hello of the first release.
func TestServerRefusesPeersThatAreTooOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHouse(t, false)
		old, err := h.memory.Host("zk-2").Listen(t.Context(), "tcp", "zk-2:2888")
		require.NoError(t, err)
		defer old.Close()
		go func() {
			const infoBytes = 56
			for conn, err := old.Accept(); err == nil; conn, err = old.Accept() {
				_, _ = conn.Write(append([]byte{0, infoBytes}, make([]byte, infoBytes)...))
				_, _ = io.Copy(io.Discard, conn)
				_ = conn.Close()
			}
		}()
		h.start(1, true, specs(1, 2, 3)...)
		testwait.Sleep(time.Minute)
		refusal := release.ErrTooOld.Error() + ": " + release.Cure
		require.ErrorContains(t, h.servers[1].Health(), refusal)

		require.NoError(t, old.Close())
		testwait.Sleep(time.Minute)
		require.NotContains(t, h.servers[1].Health().Error(), refusal, "a dead peer is only missing")

		h.logs[1].Take()
		hello := server.PeerHello(3, 1, "zk-3:2888", false)
		hello[4] = 2
		conn, err := h.memory.DialContext(t.Context(), "tcp", "zk-1:2888")
		require.NoError(t, err)
		defer conn.Close()
		_, err = conn.Write(hello)
		require.NoError(t, err)
		synctest.Wait()
		require.Contains(t, h.logs[1].Take(), refusal)
	})
}
