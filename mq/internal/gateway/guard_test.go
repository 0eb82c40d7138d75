//go:build integration

package gateway

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/zktest"
)

// planted is a znode that an application has made before the gateway's first start.
type planted struct {
	path string
	acl  zk.ACL
}

func TestForeignZnodesAreClosedOrRefused(t *testing.T) {
	open, noAdmin := zk.WorldACL(zk.PermAll), zk.WorldACL(zk.PermAll&^zk.PermAdmin)
	ours, theirs := zk.DigestACL(zk.PermAll, "gateway", "secret"), zk.DigestACL(zk.PermAll, "app", "secret")
	for name, c := range map[string]struct {
		tree    []planted
		refused bool
		late    bool // gateways without an ACL have made topics
	}{
		"open":                {tree: []planted{{"/amqp", open}, {"/amqp/queues", open}, {"/amqp/queues/q", open}}},
		"open below closed":   {tree: []planted{{"/amqp", ours}, {"/amqp/queues", ours}, {"/amqp/queues/q", open}}},
		"forged mark":         {tree: []planted{{"/amqp", ours}, {"/amqp/checks", ours}, {"/amqp/checks/closed", ours}, {"/amqp/queues", open}}},
		"forged gateway":      {tree: []planted{{"/amqp", open}, {"/amqp/unguarded", open}, {"/amqp/unguarded/x", open}}, late: true},
		"no gateway has run":  {tree: []planted{{"/amqp", open}, {"/amqp/unguarded/x", open}}},
		"root without admin":  {tree: []planted{{"/amqp", noAdmin}}, refused: true},
		"leaf of another":     {tree: []planted{{"/amqp", open}, {"/amqp/queues", open}, {"/amqp/queues/q", theirs}}, refused: true},
		"checks of another":   {tree: []planted{{"/amqp", open}, {"/amqp/unguarded/x", open}, {"/amqp/checks", theirs}}, late: true, refused: true},
		"found while serving": {tree: []planted{{"/amqp", open}, {"/amqp/unguarded", open}, {"/amqp/unguarded/x", noAdmin}}, late: true, refused: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				app, own := plant(t, c.tree)
				topics := topicList{{Name: "orders"}}
				if c.late {
					topics = topicList{{Name: "amqp.q"}}
				}
				z := &Znodes{Client: own, Root: "/amqp", Wanted: []zk.ACL{zk.AuthACL(zk.PermAll)}}
				err := z.Prepare(ctx, topics, "queues")
				if c.late {
					require.NoError(t, err)
					z.Guard(ctx, "AMQP", slog.New(slog.DiscardHandler), func(cause error) { err = cause })
				}

				if c.refused {
					require.ErrorContains(t, err, c.tree[len(c.tree)-1].path)
					require.ErrorIs(t, z.Prepare(ctx, topics, "queues"), zk.ErrNoAuth, "the next attempt")
					return
				}
				require.NoError(t, err)
				for _, p := range c.tree {
					_, _, err := app.Get(ctx, p.path)
					require.ErrorIs(t, err, zk.ErrNoAuth, p.path)
				}
			})
		})
	}
}

// plant starts an ensemble with a tree, and returns the sessions of the application and the gateway.
func plant(t *testing.T, tree []planted) (app, own *zk.Client) {
	ensemble := zktest.Start(t, zk.EnsembleConfig{Servers: 1})
	connect := func(user string) *zk.Client {
		cfg := ensemble.ClientConfig()
		cfg.Auth = []zk.Auth{zk.DigestAuth(user, "secret")}
		client, err := zk.Connect(t.Context(), cfg)
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Close() })
		return client
	}

	app = connect("app")
	for _, p := range tree {
		require.NoError(t, app.EnsurePath(t.Context(), p.path))
	}
	for _, p := range tree {
		_, err := app.SetACL(t.Context(), p.path, zk.AnyVersion, p.acl)
		require.NoError(t, err)
	}
	return app, connect("gateway")
}

type topicList []mq.TopicInfo

func (l topicList) Topics(context.Context, ...string) ([]mq.TopicInfo, error) { return l, nil }

func TestPlantedLoginsAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, own := plant(t, []planted{{"/amqp/logins/User%3Aapp", zk.DigestACL(zk.PermAll, "gateway", "secret")}})
		z := &Znodes{Client: own, Root: "/amqp", Wanted: []zk.ACL{zk.AuthACL(zk.PermAll)}}
		require.NoError(t, z.Prepare(t.Context(), topicList{}))

		logins, err := z.Children(t.Context(), loginsDir)
		require.NoError(t, err)
		require.Empty(t, logins)
	})
}
