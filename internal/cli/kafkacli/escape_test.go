//go:build integration

package kafkacli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
)

func TestNamesCannotForgeLinesOrControlTheTerminal(t *testing.T) {
	cfg := oneBroker
	cfg.Broker.Authorizer = &mq.AuthorizerConfig{SuperUsers: []string{"User:ANONYMOUS"}}
	withShell(t, cfg, func(t *testing.T, sh *shell) {
		const name, shown = "a\x1b[2J\nforged\u009b", `a\u001b[2J\nforged\u009b`
		ctx, client := t.Context(), sh.Connect()
		sh.ok("topics $B --create --topic orders")
		sh.ok("console-producer $B --topic orders", "payload\x1b")
		require.NoError(t, client.SetSCRAMPassword(ctx, mq.SCRAMUser{Name: name}, "secret"))
		require.NoError(t, client.CreateACLs(ctx, mq.ACL{Principal: "User:" + name, Operation: mq.ACLRead, Resource: mq.ACLTopic, Name: "orders"}))
		consumer, err := client.NewConsumer(mq.ConsumerConfig{Group: name, Topics: []string{"orders"}})
		require.NoError(t, err)
		for _, err := range consumer.Records(ctx) {
			require.NoError(t, err)
			break
		}

		for _, line := range []string{
			"kafka-consumer-groups $B --list",
			"kafka-consumer-groups $B --list --json",
			"kafka-consumer-groups $B --describe --all-groups",
			"kafka-consumer-groups $B --describe --all-groups --members",
			"kafka-consumer-groups $B --delete --all-groups",
			"kafka-groups $B --list",
			"acls $B --list",
			"configs $B --describe --entity-type users",
		} {
			r := sh.run(line)
			require.Contains(t, r.stdout, shown, line)
			require.NotRegexp(t, "\x1b|\u009b|\nforged", r.stdout+r.stderr, line)
		}
		require.Equal(t, "payload\x1b\n", sh.ok("console-consumer $B --topic orders --from-beginning --max-messages 1"))
	})
}
