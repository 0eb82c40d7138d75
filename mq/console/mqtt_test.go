package console

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testmqtt"
	"github.com/vivarium-go/vivarium/mq/mqtt"
	"github.com/vivarium-go/vivarium/zk"
)

func TestClientsOfAllGateways(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		v := b.watch("mqtt")
		v.until("detail", `^{'count':0}$`)
		odd, long := "b/../<u>%41 +ü", strings.Repeat("ü", 200)+"end"
		first, second, other := b.cluster.MQTT(), b.cluster.MQTT(), b.cluster.MQTT(mqtt.Config{Name: "plant"})
		for id, gateway := range map[string]*mqtt.Gateway{"a": first, odd: second, long: other} {
			require.Zero(b, testmqtt.Connect(b, must(b.cluster.Network.DialContext(b.Context(), "tcp", gateway.Addr())), id, "ann", "").Connack.Code)
		}
		shown := decoded[mqttClients](v.until("detail", `'count':3`))
		require.Equal(b, []string{"mqtt", "plant"}, shown.Names)
		for i, gateway := range []*mqtt.Gateway{first, second, other} {
			c, id := gateway.Clients()[0], []string{"a", odd, long}[i]
			require.True(b, c.Since.Equal(shown.Clients[i].Since))
			require.Equal(b, mqttClient{shown.Names[i/2], id, "ann", c.Address, 5, c.Gateway, shown.Clients[i].Since}, shown.Clients[i])
		}
		b.watch("mqtt&filter="+url.QueryEscape("/<U>%41 +Ü")).until("detail", `'id':'b/.*'count':1`)
		b.watch("mqtt&filter=end").until("detail", `üend'.*'count':1`)
		require.NoError(b, second.Close())
		v.until("detail", `'count':2`)
	})
}

func TestManyAndHiddenMQTTClients(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		ctx := b.Context()
		z := must(b.cluster.Ensemble().Connect(ctx))
		defer z.Close()
		require.NoError(b, z.EnsurePath(ctx, "/mqtt/clients"))
		ops := []zk.Op{zk.CreateOp("/mqtt/clients/a-lock", []byte(`{"version":0}`), zk.Ephemeral), zk.CreateOp("/mqtt/clients/bad", []byte("{"), zk.Ephemeral)}
		for i := range listMax + 1 {
			ops = append(ops, zk.CreateOp(fmt.Sprintf("/mqtt/clients/c%03d", i), fmt.Appendf(nil, `{"id":"c%03d","version":4}`, i), zk.Ephemeral))
		}
		must(z.Multi(ctx, ops...))
		v := b.watch("mqtt")
		require.NotContains(b, v.until("detail", `'clients':\[{'name':'mqtt','id':'c000'.*'count':501`), "c500")
		b.watch("mqtt&filter=C500").until("detail", `'c500'.*'count':1`)
		must(z.SetACL(ctx, "/mqtt/clients", -1, zk.DigestACL(zk.PermAll, "kafka", "secret")))
		v.until("detail", `'count':0,'problems':\['The ACL of /mqtt`)
	})
}

func TestStoredMQTTSessions(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		gateway := b.cluster.MQTT()
		for _, id := range []string{"lamp", "lamp2", "leak/1", "leak/" + strings.Repeat("ü", 200), "leak/here"} {
			c := testmqtt.Connect(b, must(b.cluster.Network.DialContext(b.Context(), "tcp", gateway.Addr())), id, "", "")
			if id != "leak/here" {
				c.Disconnect()
			}
		}
		synctest.Wait()
		v := b.watch("stored")
		require.Len(b, decoded[mqttSessions](v.until("detail", `'id':'lamp'`)).Sessions, 5)
		require.Len(b, decoded[mqttSessions](b.watch("stored&filter=leak/").until("detail", `leak`)).Sessions, 3)

		b.call("mqtt", `{}`, http.StatusBadRequest)
		open(b.T, Config{Cluster: b.cluster.Cluster}).call("mqtt", `{"id":"lamp"}`, http.StatusForbidden)
		require.JSONEq(b, `{"deleted":2,"kept":1}`, b.call("mqtt", `{"prefix":"leak/"}`, http.StatusOK))
		require.JSONEq(b, `{"deleted":1,"kept":0}`, b.call("mqtt", `{"name":"mqtt","id":"lamp"}`, http.StatusOK))
		v.until("detail", `^{'sessions':\[{[^}]*'lamp2'[^}]*},{[^}]*'leak/here'[^}]*}\]`)
	})
}
