package console

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/amqp/frame"
	"github.com/vivarium-go/vivarium/internal/testtools/testamqp"
	"github.com/vivarium-go/vivarium/mq/amqp"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/amqpfield"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

func TestAMQPOfAllGateways(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		v := b.watch("amqp")
		v.until("detail", `^{'connections':{'count':0}`)
		connect := func(g *amqp.Gateway, user string) *testamqp.Client {
			return testamqp.Connect(b, must(b.cluster.Dial("tcp", g.Addr())), user, "secret")
		}
		second := b.cluster.AMQP()
		ann, bob := connect(b.cluster.AMQP(), "ann"), connect(second, "bob")
		connect(b.cluster.AMQP(amqp.Config{Name: "plant"}), "eve")
		const odd = "b/../<u>%41 +ü"
		ann.Do(&frame.ExchangeDeclare{Exchange: "shop", Type: "topic", Durable: true}, frame.ExchangeDeclareOK)
		ann.Do(&frame.ExchangeBind{Source: "amq.fanout", Destination: "shop"}, frame.ExchangeBindOK)
		arguments := amqpfield.Table{{Name: "x-dead-letter-exchange", Value: amqpfield.String("shop")}}.Append(nil)
		testamqp.Call[*frame.QueueDeclareOK](ann, &frame.QueueDeclare{Queue: odd, Durable: true, Arguments: arguments})
		ann.Do(&frame.QueueBind{Queue: odd, Exchange: "shop", Key: "order.#"}, frame.QueueBindOK)
		for range 3 {
			ann.Publish("shop", "order.tea", "tea")
		}
		testamqp.Call[*frame.GetOK](ann, &frame.Get{Queue: odd})
		ann.Declare("empty")
		bob.Consume("empty")
		testamqp.Call[*frame.QueueDeclareOK](bob, &frame.QueueDeclare{Queue: "replies", Exclusive: true})
		bob.Do(&frame.QueueBind{Queue: "replies", Exchange: "shop", Key: "reply"}, frame.QueueBindOK)

		shown := decoded[amqpPage](v.until("detail", `'count':3},'queues'.*'ready':2,'unacknowledged':1.*'count':3}}`))
		require.Equal(b, []string{"amqp", "plant"}, shown.Roots)
		here := amqpPlace{"amqp", "/"}
		require.ElementsMatch(b, []amqpQueue{
			{here, odd, must(second.Queue(b.Context(), "/", odd)).Topic, []string{"durable"}, `{"x-dead-letter-exchange":"shop"}`, 0, 2, 1},
			{here, "empty", "amqp.empty", []string{"durable"}, "", 1, 0, 0},
			{here, "replies", "", []string{"exclusive"}, "", -1, -1, -1},
		}, shown.Queues.Items)
		require.Subset(b, shown.Exchanges.Items, []amqpExchange{{here, "shop", "topic", []string{"durable"}, ""}, {here, "amq.direct", "direct", []string{"durable"}, ""}})
		require.ElementsMatch(b, []amqpBinding{
			{here, "amq.fanout", "shop", true, "", ""}, {here, "shop", odd, false, "order.#", ""}, {here, "shop", "replies", false, "reply", ""},
		}, shown.Bindings.Items)
		b.watch("amqp&filter=BOB").until("detail", `'protocol':'AMQP'.*'user':'bob'.*'count':1},'queues':{'count':0}`)
		b.watch("amqp&filter="+url.QueryEscape("/<U>%41 +Ü")).until("detail", `'count':1},'exchanges':{'count':0}.*'count':1}}`)
		require.NoError(b, second.Close())
		v.until("detail", `'count':2},'queues'.*'count':2},'exchanges'.*'count':2}}`)
	})
}

func TestManyAndHiddenAMQPZnodes(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		ctx := b.Context()
		z := must(b.cluster.Ensemble().Connect(ctx))
		defer z.Close()
		for _, dir := range []string{topology.ExchangesDir, topology.BindingsDir} {
			require.NoError(b, z.EnsurePath(ctx, "/amqp/"+dir))
		}
		ops := []zk.Op{
			zk.CreateOp("/amqp/exchanges/bad", []byte("{"), zk.Ephemeral), zk.CreateOp("/amqp/exchanges/later", []byte(`{"format":1000}`), zk.Ephemeral),
			zk.CreateOp("/amqp/bindings/stale", topology.Znode{Binding: &topology.Binding{SourceID: "e000", DestinationID: "gone"}}.Encode(), zk.Ephemeral),
		}
		long := topology.Arguments{Table: amqpfield.Table{{Name: "note", Value: amqpfield.String(strings.Repeat("ü", argumentRunesMax))}}}
		for i := range listMax + 1 {
			name := fmt.Sprintf("e%03d", i)
			ops = append(ops, zk.CreateOp("/amqp/exchanges/"+name, topology.Znode{Exchange: &topology.Exchange{ID: name, VirtualHost: "/", Name: name, Arguments: long}}.Encode(), zk.Ephemeral))
		}
		must(z.Multi(ctx, ops...))
		v := b.watch("amqp&filter=E5")
		v.until("detail", `'name':'e500'.*üü…'}\],'count':1},'bindings':{'count':0},'problems':\['A later release`)
		all := decoded[amqpPage](b.watch("amqp").until("detail", `e000`))
		require.Len(b, all.Exchanges.Items, listMax)
		require.Equal(b, listMax+1+len(topology.BuiltinNames), all.Exchanges.Count)
		require.Zero(b, all.Bindings.Count)
		must(z.SetACL(ctx, "/amqp/exchanges", -1, zk.DigestACL(zk.PermAll, "kafka", "secret")))
		v.until("detail", `'problems':\['The ACL of /amqp`)
	})
}
