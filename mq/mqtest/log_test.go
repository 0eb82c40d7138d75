package mqtest_test

import (
	"fmt"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

func startLogged(t *testing.T) (*mqtest.Cluster, *testlog.Buffer) {
	log := &testlog.Buffer{}
	return mqtest.Start(t, mq.ClusterConfig{Logger: slog.New(slog.NewTextHandler(log, nil))}), log
}

func requireOnce(t *testing.T, text string, patterns ...string) {
	t.Helper()
	for _, pattern := range patterns {
		require.Len(t, regexp.MustCompile("(?m)"+pattern+"$").FindAllString(text, -1), 1, "%s in\n%s", pattern, text)
	}
}

// Each change is one line of one broker, also if it is the controller that dies.
func TestChangesOfServiceAreLogged(t *testing.T) {
	for _, controller := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c, log := startLogged(t)
			client := c.Connect()
			require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "many", Partitions: 60, Replicas: 3}))
			require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "single", Partitions: 3, Replicas: 1}))
			require.NotContains(t, takeAfter(log, 3*time.Second), "leader moved")
			victim := c.Controller()
			if !controller {
				victim = victim%3 + 1
			}
			c.Kill(victim)
			text := takeAfter(log, 5*time.Second)
			requireOnce(t, text,
				fmt.Sprintf(`"a broker left" broker=\d id=%d`, victim),
				fmt.Sprintf(`"the ISR shrank" broker=\d topic=many partitions=60 which=0-59 left=%d`, victim),
				fmt.Sprintf(`"the leader moved" broker=\d topic=many partitions=20 which=\S+ from=%d to=\S+`, victim),
				fmt.Sprintf(`"partitions lost their leader" broker=\d topic=single partitions=1 which=\d from=%d cure=.+`, victim))
			require.Equal(t, controller, strings.Contains(text, "the controller moved"))
			if controller {
				requireOnce(t, text, fmt.Sprintf(`"the controller moved" broker=\d from=%d to=%d`, victim, c.Controller()))
			}
			c.Restart(victim)
			requireOnce(t, takeAfter(log, 5*time.Second),
				fmt.Sprintf(`"a broker joined" broker=\d id=%d`, victim),
				fmt.Sprintf(`"the ISR grew" broker=\d topic=many partitions=60 which=0-59 joined=%d`, victim),
				fmt.Sprintf(`"partitions regained a leader" broker=\d topic=single partitions=1 which=\d to=%d`, victim))
		})
	}
}

func TestManyTopicsShareALine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := startLogged(t)
		client := c.Connect()
		for i := range 25 {
			require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: fmt.Sprint("t", i), Partitions: 2, Replicas: 3}))
		}
		takeAfter(log, time.Second)
		c.Kill(1)
		text := takeAfter(log, 5*time.Second)
		require.Equal(t, 21, strings.Count(text, "the ISR shrank"))
		requireOnce(t, text, `"the ISR shrank" broker=\d "more topics"=5 partitions=10`)
	})
}

// Brokers whose ensemble is gone fail to connect several times a second, and say so a few times a minute.
func TestRepeatedLinesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := startLogged(t)
		for _, id := range c.Ensemble().IDs() {
			require.NoError(t, c.Ensemble().Kill(id))
		}
		time.Sleep(20 * time.Second)
		require.NoError(t, c.Close())
		text, seen := log.Take(), map[string]int{}
		for line := range strings.Lines(text) {
			_, line, _ = strings.Cut(line, " ")
			seen[line]++
			require.LessOrEqual(t, seen[line], 5, line)
		}
		require.Contains(t, text, "omitted=")
	})
}

// A sick controller moves its leaders and then resigns, so the change falls between two controllers.
func TestLeadersThatAResigningControllerMovesAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := startLogged(t)
		client, sick := c.Connect(), c.Controller()
		require.NoError(t, client.CreateTopic(t.Context(), mq.TopicSpec{Name: "t", Assignment: [][]int32{{sick, sick%3 + 1, (sick+1)%3 + 1}}}))
		p, err := client.NewProducer(mq.ProducerConfig{})
		require.NoError(t, err)
		takeAfter(log, time.Second)
		c.HangDisk(sick)
		require.NoError(t, p.SendSync(t.Context(), &mq.Record{Topic: "t"}))
		text := takeAfter(log, 5*time.Second)
		require.Regexp(t, fmt.Sprintf(`"the leader moved" broker=\d topic=t partitions=1 which=0 from=%d`, sick), text)
		requireOnce(t, text, fmt.Sprintf(`"the controller moved" broker=\d from=%d to=\d`, sick))
	})
}

// takeAfter lets time pass, and takes what was logged since the last call.
func takeAfter(log *testlog.Buffer, d time.Duration) string {
	synctest.Sleep(d)
	return log.Take()
}
