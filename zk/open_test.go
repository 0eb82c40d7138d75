package zk_test

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// openAll opens the addresses at the same time, for the rest of the test.
func openAll(t *testing.T, cfg zk.ClientConfig, addresses ...string) []*zk.Connector {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	all := make([]*zk.Connector, len(addresses))
	var opening errgroup.Group
	for i, address := range addresses {
		opening.Go(func() (err error) {
			all[i], err = zk.OpenWith(ctx, address, cfg)
			return err
		})
	}
	require.NoError(t, opening.Wait())
	for _, c := range all {
		t.Cleanup(func() { _ = c.Close() })
	}
	return all
}

func sessionFrom(t *testing.T, c *zk.Connector) *zk.Client {
	t.Helper()
	session, err := c.Connect(t.Context())
	require.NoError(t, err)
	return session
}

func TestOpenGrowsFromADirectoryToThreeClosedMembers(t *testing.T) {
	t.Parallel()
	var log testlog.Buffer
	cfg := zk.ClientConfig{Logger: log.Logger()}
	ctx, dir, p := t.Context(), t.TempDir(), testport.Free(t, 6)
	first := filepath.Join(dir, "1")
	old, current := secret.New(), secret.New()
	file := testsecret.File(t, current)
	hosts := fmt.Sprintf("127.0.0.1:%d:%d,127.0.0.1:%d:%d,127.0.0.1:%d:%d", p[0], p[1], p[2], p[3], p[4], p[5])
	member := func(id int) string {
		return fmt.Sprintf("node:%s/%d?id=%[2]d&secret-file=%s&hosts=%s", dir, id, file, hosts)
	}
	lone := fmt.Sprintf("node:%s?port=%d:%d", first, p[0], p[1])

	for i, address := range []string{lone, "file:" + first, lone + "&secret-file=" + testsecret.File(t, old)} {
		c := openAll(t, cfg, address)[0]
		require.NoError(t, sessionFrom(t, c).EnsurePath(ctx, fmt.Sprint("/kept/", i)))
		require.NoError(t, c.Close())
	}

	waiting, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	errs := make(chan error, 2)
	for _, id := range []int{2, 3} {
		go func() {
			_, err := zk.OpenWith(waiting, member(id), cfg)
			errs <- err
		}()
	}
	for range 2 {
		require.ErrorIs(t, <-errs, context.DeadlineExceeded, "two empty members wait for the first")
	}
	_, err := zk.Open(ctx, strings.Replace(member(2), "id=2", "id=3", 1))
	require.ErrorContains(t, err, "only waited")

	members := openAll(t, cfg, member(1), member(2), member(3))
	for _, port := range p[:2] {
		testsecret.CheckClosed(t, fmt.Sprint("127.0.0.1:", port), current, old)
	}
	require.NoError(t, members[0].Shutdown(ctx))
	require.Regexp(t, `login refused.*the secrets differ`, log.String())

	outside := openAll(t, cfg, fmt.Sprintf("zk://localhost:%d/kept?secret-file=%s", p[2], file))[0]
	names, _, err := sessionFrom(t, outside).Children(ctx, "/")
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"0", "1", "2"}, names)

	_, err = zk.Open(ctx, strings.Replace(member(1), "id=1", "id=3", 1))
	require.ErrorContains(t, err, "has the data of node 1")
	for address, want := range map[string]string{
		"file:" + first:           "one member of several",
		"file:" + first + "/zk-1": "directory of one server",
		lone:                      "write hosts=",
		member(1) + ",d,e":        "list 3 hosts",
	} {
		_, err := zk.Open(ctx, address)
		require.ErrorContains(t, err, want)
	}
}

func TestMembersAndClientsLogThatSecretsDiffer(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	var running errgroup.Group
	defer running.Wait()
	defer cancel()

	p := testport.Free(t, 4)
	hosts := fmt.Sprintf("hosts=127.0.0.1:%d:%d,127.0.0.1:%d:%d&", p[0], p[1], p[2], p[3])
	var logs [3]testlog.Buffer
	for i, address := range []string{
		fmt.Sprintf("node:%s?id=1&%s", t.TempDir(), hosts),
		fmt.Sprintf("node:%s?id=2&%s", t.TempDir(), hosts),
		fmt.Sprintf("zk://127.0.0.1:%d?", p[0]),
	} {
		address += "secret-file=" + testsecret.File(t, secret.New())
		running.Go(func() error {
			c, err := zk.OpenWith(ctx, address, zk.ClientConfig{Logger: logs[i].Logger()})
			if err != nil {
				return err
			}
			_, _ = c.Connect(ctx)
			<-ctx.Done()
			return c.Close()
		})
	}
	testwait.Until(t, "both ends of both ports have logged", func() bool {
		served := logs[0].Count("login refused") > 0 && logs[0].Count("peer port refused") > 0
		return served && logs[1].Count("do not accept each other") > 0 && logs[2].Count("the secrets differ") > 0
	})
	require.Regexp(t, `login refused.*the secrets differ`, logs[0].String())
	require.Regexp(t, `peer port refused.*the secrets differ`, logs[0].String())
}

func TestConnectorHandsALeadershipOnAfterItsWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		ensemble, err := zk.StartEnsemble(ctx, zk.EnsembleConfig{Servers: 1})
		require.NoError(t, err)
		defer ensemble.Close()

		const address = "zk://zk-1/new/root"
		connectors := openAll(t, zk.ClientConfig{Network: ensemble.Network()}, address, address)
		events, ended := make(chan string, 4), make(chan error, 2)
		for i, c := range connectors {
			go func() {
				ended <- recipes.NewLeaderSelector(c.Connect, "/leader").Run(ctx, func(leading context.Context, _ *zk.Client, _ *recipes.Grant) error {
					events <- fmt.Sprint(i, " leads")
					<-leading.Done()
					testwait.Sleep(time.Second)
					events <- fmt.Sprint(i, " has stopped")
					return nil
				})
			}()
			testwait.Sleep(time.Second)
		}

		began := time.Now()
		require.NoError(t, connectors[0].Shutdown(ctx))
		require.Equal(t, []string{"0 leads", "0 has stopped", "1 leads"}, []string{<-events, <-events, <-events})
		require.Less(t, time.Since(began), 2*time.Second)
		require.ErrorIs(t, <-ended, zk.ErrClosed)

		forgotten := sessionFrom(t, connectors[1])
		require.NoError(t, connectors[1].Shutdown(ctx))
		require.ErrorIs(t, forgotten.Err(), zk.ErrClosed)
		require.ErrorIs(t, <-ended, zk.ErrClosed)
	})
}

func TestConnectorEndsWithItsServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openAll(t, zk.ClientConfig{}, "mem:")[0]
		session := sessionFrom(t, c)
		require.NotEqual(t, session.SessionID(), sessionFrom(t, c).SessionID())

		require.NoError(t, c.Server().Close())
		<-session.Done()
		_, err := c.Connect(t.Context())
		require.ErrorIs(t, err, zk.ErrServerClosed)
	})
}

func TestUnusedNetworkIsLogged(t *testing.T) {
	var log testlog.Buffer
	openAll(t, zk.ClientConfig{Network: zk.NewMemoryNetwork(), Logger: log.Logger()}, "mem:")
	require.Equal(t, 1, log.Count("Network and TLS are not used"))
}

// customMembers returns the addresses of three members on a custom network, with the hosts a, b and c.
func customMembers(t *testing.T, secretFile string) (addresses []string) {
	for id := 1; id <= 3; id++ {
		addresses = append(addresses, fmt.Sprintf("node:%s?id=%d&hosts=a,b,c&secret-file=%s&network=custom", t.TempDir(), id, secretFile))
	}
	return addresses
}

func TestMembersOnACustomNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testlog.Buffer
		ctx, network, file := t.Context(), zk.NewMemoryNetwork(), testsecret.File(t, secret.New())
		cfg := zk.ClientConfig{Network: network, Logger: log.Logger()}
		members := openAll(t, cfg, customMembers(t, file)...)
		require.Zero(t, log.Count("not used"))
		require.NoError(t, sessionFrom(t, members[0]).EnsurePath(ctx, "/kept"))

		network.Isolate("a", "b", "c")
		testwait.Sleep(10 * time.Second)
		require.Error(t, members[0].Server().Health(), "each member is a host of its own")
		_, err := sessionFrom(t, openAll(t, cfg, "zk://b?secret-file="+file)[0]).Exists(ctx, "/kept")
		require.NoError(t, err)

		for _, options := range []string{"", "?secret-file=" + testsecret.File(t, secret.New())} {
			waiting, cancel := context.WithTimeout(ctx, 5*time.Second)
			_, err = openAll(t, cfg, "zk://b"+options)[0].Connect(waiting)
			cancel()
			require.Error(t, err, "a client without the secret")
		}
	})
}

func TestNetworkAndItsOptionGoTogether(t *testing.T) {
	t.Parallel()
	_, err := zk.Open(t.Context(), "node:"+t.TempDir()+"?network=custom")
	require.ErrorContains(t, err, "ClientConfig.Network is nil")

	var log testlog.Buffer
	p := testport.Free(t, 2)
	openAll(t, zk.ClientConfig{Network: zk.NewMemoryNetwork(), Logger: log.Logger()}, fmt.Sprintf("node:%s?port=%d:%d", t.TempDir(), p[0], p[1]))
	require.Equal(t, 1, log.Count("add network=custom"))
}
