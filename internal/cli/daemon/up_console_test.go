//go:build integration && unix

package daemon_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/cli/command"
	"github.com/vivarium-go/vivarium/mq"
)

// upWithConsole runs up until the test ends, and returns the brokers and the console's address.
func upWithConsole(t *testing.T, flags ...string) (seeds []string, url string) {
	out, in := io.Pipe()
	ended := make(chan int, 1)
	go func() {
		ended <- command.Run(t.Context(), append([]string{"up", "-zk-port", "0", "-kafka-port", "0", "-console-port", "0"}, flags...), in, io.Discard)
		_ = in.Close()
	}()
	t.Cleanup(func() { require.Zero(t, <-ended) })
	lines := bufio.NewReader(out)
	line, _ := lines.ReadString('\n')
	m := regexp.MustCompile(`kafka=(\S+).* console=(http://vivarium:\w{26}@127\.0\.0\.1:\d+/)`).FindStringSubmatch(line)
	require.NotNil(t, m, line)
	hint, _ := lines.ReadString('\n')
	require.Equal(t, "The console is at "+m[2]+"\n", hint)
	return strings.Split(m[1], ","), m[2]
}

func postToConsole(t *testing.T, url, body string) int {
	resp, err := http.Post(url, "application/json", strings.NewReader(body))
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	return resp.StatusCode
}

func withoutLogin(url string) string {
	_, address, _ := strings.Cut(url, "@")
	return "http://" + address
}

func TestUpConsoleIsReadOnlyAndNeedsItsPassword(t *testing.T) {
	t.Parallel()
	_, url := upWithConsole(t, "-servers", "1", "-brokers", "1")
	require.Equal(t, http.StatusForbidden, postToConsole(t, url+"api/fault", "{}"))
	require.Equal(t, http.StatusForbidden, postToConsole(t, url+"api/produce", "{}"))
	require.Equal(t, http.StatusUnauthorized, postToConsole(t, withoutLogin(url)+"api/search", "{}"))
	taken := strings.Trim(url[strings.LastIndex(url, ":"):], ":/")
	for flag, code := range map[string]int{"-console-faults": 2, "-console-port=65536": 2, "-console-port=" + taken: 1} {
		var says bytes.Buffer
		require.Equal(t, code, command.Run(t.Context(), []string{"up", "-zk-port", "0", "-kafka-port", "0", flag}, io.Discard, &says))
		require.Contains(t, says.String(), "-console-port")
	}
}

func TestUpConsoleFaultsOverTCP(t *testing.T) {
	t.Parallel()
	seeds, url := upWithConsole(t, "-console-faults", "-console-writes")
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	client, err := mq.Connect(ctx, mq.ClientConfig{Seeds: seeds})
	require.NoError(t, err)
	defer client.Close()
	require.NoError(t, client.CreateTopic(ctx, mq.TopicSpec{Name: "t", Partitions: 1, Replicas: 3}))
	for _, step := range []struct {
		action string
		inSync int
	}{{"cut", 2}, {"heal", 3}, {"kill", 2}, {"restart", 3}} {
		require.Equal(t, http.StatusOK, postToConsole(t, url+"api/fault", fmt.Sprintf(`{"kind":"broker","id":2,"action":%q}`, step.action)))
		require.Eventually(t, func() bool {
			info, err := client.DescribeTopic(ctx, "t")
			return err == nil && len(info.Partitions[0].ISR) == step.inSync
		}, time.Minute, 20*time.Millisecond, step.action)
	}
	require.Equal(t, http.StatusOK, postToConsole(t, url+"api/produce", `{"topic":"t"}`))
	for id := 1; id <= 3; id++ { // up must exit cleanly even so
		require.Equal(t, http.StatusOK, postToConsole(t, url+"api/fault", fmt.Sprintf(`{"kind":"server","id":%d,"action":"kill"}`, id)))
	}
}
