//go:build integration

package queuecli

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
	"github.com/vivarium-go/vivarium/mq/table"
)

func TestWrongUse(t *testing.T) {
	for line, why := range map[string]string{
		"empty mail": "no verb", "purge": "purge NAME", "purge a b": "purge NAME", "drop mail": "REF", "retry mail": "REF", "drop mail 0-1 -all": "REF", "declare mail": "-topic",
		"find mail": "-id ID", "find mail 7": "-id ID", "cancel mail -id 7 -all": "-id ID", "cancel mail -id 7 0-1": "-id ID", "cancel mail -id= -all": "is empty",
		"find mail -id 7 -key a": "-key KEY", "cancel mail -key a -all": "-key KEY", "cancel mail -key= -all": "-key is empty", "purge mail -key a": "takes no -key",
		"purge mail -json": "takes no -json", "dead mail -dead-letters d": "needs a -topic", "declare q -topic t -header x": "name=value",
	} {
		err := Run(t.Context(), strings.Fields(line), nil, nil)
		require.ErrorIs(t, err, cmdline.ErrUsage, line)
		require.ErrorContains(t, err, why)
	}
	var help strings.Builder
	require.ErrorIs(t, Run(t.Context(), []string{"-h"}, nil, &help), flag.ErrHelp)
	require.Contains(t, help.String(), "\n  redrive NAME")
}

func TestCommandGivesUpWithoutABroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		failsAfter := func(line string) (time.Duration, error) {
			began := time.Now()
			err := RunOn(t.Context(), cluster.Network, strings.Fields(line), t.Output(), io.Discard)
			require.Error(t, err)
			return time.Since(began).Round(time.Minute), err
		}
		took, err := failsAfter("list -server nowhere:9092")
		require.Equal(t, time.Minute, took)
		require.ErrorContains(t, err, "nowhere:9092")
		took, _ = failsAfter("list -server nowhere:9092 -timeout 3m")
		require.Equal(t, 3*time.Minute, took)

		// The verb gets no response, but the broker answers other requests until it is killed.
		cluster.Inject(kmsg.FindCoordinator, mqtest.Fault{Drop: true, Times: mqtest.Always})
		time.AfterFunc(2*time.Minute, func() { cluster.Kill(1) })
		took, err = failsAfter("declare mail -topic orders -server " + cluster.Addrs()[0])
		require.Equal(t, 3*time.Minute, took)
		require.ErrorContains(t, err, "no server has responded for a minute")
	})
}

func TestDeadInputsOfATable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		cluster.ProduceRecords(&mq.Record{Topic: "steps", Key: []byte("17")})
		orders, err := table.Open(t.Context(), cluster.Connect(), table.Config[int]{Topic: "orders"})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		cfg := table.ProcessConfig{Input: "steps", DeadLetters: "dead"}
		require.NoError(t, orders.Process(ctx, cfg, func(*mq.Transaction, *mq.Record, *int) error { return mq.Reject(errors.New("broken")) }))

		for _, step := range [][2]string{
			{"", "orders.process steps 0 0 0 0 0 1 "},
			{"dead orders.process", "broken"},
			{"redrive orders.process -all", "redriven 1"},
			{"", "orders.process steps 0 0 0 0 0 0 "},
		} {
			var out strings.Builder
			args := append([]string{"--bootstrap-server", cluster.Addrs()[0]}, strings.Fields(step[0])...)
			require.NoError(t, RunOn(t.Context(), cluster.Network, args, &out, t.Output()))
			require.Contains(t, strings.Join(strings.Fields(out.String()), " "), step[1])
		}
	})
}

func TestAQueueFromDeclareToDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		try := func(line string) (string, error) {
			var out strings.Builder
			err := RunOn(t.Context(), cluster.Network, append([]string{"--bootstrap-server", cluster.Addrs()[0]}, strings.Fields(line)...), &out, t.Output())
			return strings.Join(strings.Fields(out.String()), " "), err
		}
		ok := func(line string) string {
			t.Helper()
			out, err := try(line)
			require.NoError(t, err, line)
			return out
		}
		require.Equal(t, "[]", ok("-json"))
		require.Equal(t, "declared mail", ok("declare mail -topic orders -priorities 2 -dead-letters dead -delete-finished"))
		q, err := cluster.Connect().NewQueue(mq.QueueConfig{Name: "mail", Topic: "orders", Priorities: 2, DeleteFinished: true})
		require.NoError(t, err)
		require.NoError(t, q.Send(t.Context(), &mq.Message{Value: []byte("a\x1b[2J")}, &mq.Message{}, &mq.Message{}))
		for m, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, m.Settle(t.Context(), mq.Reject(errors.New("no\nline"))))
			if m.Offset == 2 {
				break
			}
		}
		late := &mq.Message{Value: []byte{0xff}, Delay: time.Hour, Priority: 1}
		require.NoError(t, q.Send(t.Context(), late, late, late, &mq.Message{}))
		time.Sleep(2 * time.Second)
		require.Equal(t, "paused mail", ok("pause mail"))
		require.Contains(t, ok(""), "STATE mail orders 1 0 0 0 3 3 2s 0 paused, no receiver")
		require.Equal(t, "resumed mail", ok("resume -- mail"))

		require.Regexp(t, `VALUE 0-0 \S+ 1 "no\\nline" - - "a\\x1b\[2J"$`, ok("dead mail -limit 1"))
		require.Equal(t, "redriven 1", ok("redrive mail 0-1"))
		out, err := try("drop mail 0-0 0-1")
		require.Equal(t, "dropped 1", out)
		require.ErrorContains(t, err, "1 of the 2")
		require.Equal(t, "dropped 1", ok("drop mail -all"))
		require.Equal(t, "[]", ok("dead mail -json"))

		var listed []messageJSON
		require.NoError(t, json.Unmarshal([]byte(ok("delayed mail --json")), &listed))
		require.Len(t, listed, 3)
		require.Equal(t, []any{1, []byte{0xff}}, []any{listed[0].Priority, listed[0].Value.Base64})
		require.Equal(t, "cancelled 1", ok("cancel mail "+listed[0].Ref))
		require.Equal(t, "purged 4", ok("purge mail"))

		require.NoError(t, q.Send(t.Context(), &mq.Message{Value: []byte("x")}, &mq.Message{Value: []byte("y")}))
		for m, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			require.Regexp(t, `SINCE .* orders:0-\d \S+ 1 - - - `+string(m.Value), ok("running mail"))
			require.NoError(t, m.Settle(t.Context(), errors.New("no route")))
			require.Regexp(t, `NEXT-TRY .* orders:0-5 \S+ 1 "no route" - - x`, ok("retrying mail"))
			if string(m.Value) == "y" {
				break
			}
		}
		require.Equal(t, "retried 1", ok("retry mail orders:0-5"))
		_, err = try("retry mail orders:0-5")
		require.ErrorContains(t, err, "1 of the 1")
		require.Equal(t, "retried 1", ok("retry mail -all"))
		require.Equal(t, `REF STATE DELIVERIES LAST-ERROR ID KEY VALUE orders:0-5 ready 1 "no route" - - x`, ok("waiting mail -limit 1"))

		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "\x1b7"}, &mq.Message{ID: "\x1b7", Delay: time.Hour}))
		require.Regexp(t, `STATE .* delayed \S+Z 0 - "\\x1b7" - - orders:0-7 ready \S+Z 0 - "\\x1b7"`, ok("find mail -id \x1b7"))
		require.Contains(t, ok("find mail -json -limit 1 -id \x1b7"), `"state":"delayed"`)
		require.Equal(t, "cancelled 2", ok("cancel mail -id \x1b7"))
		require.Equal(t, "cancelled 1", ok("cancel mail orders:0-5"))
		for _, verb := range []string{"find", "cancel"} {
			_, err = try(verb + " mail -id \x1b7")
			require.ErrorContains(t, err, "never sent")
		}

		require.NoError(t, q.Send(t.Context(), late))
		require.NoError(t, json.Unmarshal([]byte(ok("delayed mail --json")), &listed))
		require.Equal(t, "cancelled 2", ok("cancel mail orders:0-6 "+listed[0].Ref))

		require.Equal(t, "[]", ok("waiting mail -json"))

		unread, err := cluster.Connect().NewQueue(mq.JobQueue("typo"))
		require.NoError(t, err)
		require.NoError(t, unread.Send(t.Context(), &mq.Message{}, &mq.Message{Value: []byte("\x1b[2J")}))
		require.Contains(t, ok("waiting typo"), "VALUE typo:0-0 ready")
		require.Equal(t, "cancelled 1", ok("cancel typo typo:0-0"))
		require.Contains(t, ok("waiting typo"), `VALUE typo:0-1 ready 0 - - - "\x1b[2J"`)

		require.Equal(t, "deleted mail", ok("delete mail"))
		_, err = try("purge mail")
		require.ErrorContains(t, err, `there is no queue "mail"`)
	})
}

func TestDeclareNamesWhatItTurnsOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		warnings := func(flags string) string {
			var stderr strings.Builder
			args := strings.Fields("declare mail -topic orders -server " + cluster.Addrs()[0] + " " + flags)
			require.NoError(t, RunOn(t.Context(), cluster.Network, args, t.Output(), &stderr))
			return stderr.String()
		}
		const all = "-subject a.b -order-by-key -durable-locks -duplicate-window 1m -dead-letters dead -deliveries-max 70 -lock-duration 7s" +
			" -key-concurrency 2 -key-interval 1s"
		require.Empty(t, warnings(all))
		require.Empty(t, warnings(all))
		before, err := cluster.Connect().DescribeGroupConfigs(t.Context(), "mail")
		require.NoError(t, err)

		said := warnings("")
		after, err := cluster.Connect().DescribeGroupConfigs(t.Context(), "mail")
		require.NoError(t, err)
		require.Contains(t, said, "lacks queue.order.by.key=true")
		for i, setting := range before {
			if setting.Name != "queue.receivers" && setting.Name != "queue.duplicate.window.fixed" { // no flag sets these
				require.Equal(t, setting.Value != after[i].Value, strings.Contains(said, setting.Name+"="), setting.Name)
			}
		}
		require.Empty(t, warnings(""))
	})
}

func TestFindAndCancelByKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const key = "\x1bA"
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		q, err := cluster.Connect().NewQueue(mq.JobQueue("mail"))
		require.NoError(t, err)
		require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte(key)}))
		for m, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, m.Settle(t.Context(), mq.Reject(nil)))
			break
		}
		require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte(key)}, &mq.Message{Key: []byte(key), Delay: time.Hour}, &mq.Message{Key: []byte("B")}))
		synctest.Sleep(time.Second)
		try := func(line string) (string, error) {
			var out strings.Builder
			err := RunOn(t.Context(), cluster.Network, strings.Fields(line+" -server "+cluster.Addrs()[0]), &out, t.Output())
			return strings.Join(strings.Fields(out.String()), " "), err
		}
		ok := func(line string) string {
			out, err := try(line)
			require.NoError(t, err, line)
			return out
		}

		require.Regexp(t, ` delayed .*"\\x1bA".* ready .* dead `, ok("find mail -key "+key))
		require.Equal(t, "cancelled 3", ok("cancel mail -key "+key))
		require.Equal(t, "cancelled 0", ok("cancel mail -key "+key))
		_, err = try("find mail -key " + key)
		require.ErrorContains(t, err, `no unfinished message or dead letter has the key "\x1bA"`)
		require.Contains(t, ok("find mail -json -key B"), `"state":"ready"`)
	})
}

func TestListsSayThatAJobWaitsForItsKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		q, err := cluster.Connect().NewQueue(mq.QueueConfig{Name: "mail", KeyConcurrency: 1})
		require.NoError(t, err)
		require.NoError(t, q.Send(t.Context(), &mq.Message{Key: []byte("a")}, &mq.Message{Key: []byte("a"), ID: "second"}))

		for _, err := range q.Messages(t.Context()) {
			require.NoError(t, err)
			for _, line := range []string{"waiting mail", "find mail -id second"} {
				var out strings.Builder
				require.NoError(t, RunOn(t.Context(), cluster.Network, strings.Fields(line+" -server "+cluster.Addrs()[0]), &out, t.Output()))
				require.Regexp(t, "blocked .*waits because its key has reached KeyConcurrency", out.String())
			}
			break
		}
	})
}

func TestScheduleIsListedAndCancelled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := mqtest.Start(t, mq.ClusterConfig{Brokers: 1, Servers: 1})
		q, err := cluster.Connect().NewQueue(mq.JobQueue("mail"))
		require.NoError(t, err)
		require.NoError(t, q.Send(t.Context(), &mq.Message{ID: "report", Repeat: &mq.Schedule{Cron: "30 2 * * *", Zone: "Europe/Berlin"}}))
		require.NoError(t, q.Send(t.Context(), &mq.Message{Tick: time.Now(), Delay: time.Hour}))

		for _, c := range []struct{ line, want string }{
			{"list", "open, 1 on a schedule"},
			{"cancel mail -all", "1"},
			{"list -json", `"delayed":0,"schedules":1,`},
			{"delayed mail", `2000-01-01T01:30:00Z +0 +"30 2 \* \* \* in Europe/Berlin" +report`},
			{"find mail -id report -json", `"repeat":"30 2 \* \* \* in Europe/Berlin"`},
			{"cancel mail -id report", "1"},
			{"list -json", `"schedules":0,`},
		} {
			var out strings.Builder
			require.NoError(t, RunOn(t.Context(), cluster.Network, strings.Fields(c.line+" -server "+cluster.Addrs()[0]), &out, t.Output()))
			require.Regexp(t, c.want, out.String())
		}
	})
}
