package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

func TestStompJSAndMQTTJSInChromium(t *testing.T) {
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("chromium is not installed: apt-get install chromium")
	}
	dir := t.TempDir()
	harness.Fetch(t, dir, "npm", "install", "--prefix", dir, "--no-audit", "--no-fund", "--ignore-scripts", "@stomp/stompjs@7.5.0", "mqtt@5.18.1")

	ports := harness.FreePorts(t, 2)
	up := harness.StartProgram(t, filepath.Join(dir, "log"), harness.BuildCommand(t, harness.Root),
		"up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0", "-stomp-ws", fmt.Sprint(ports[0]), "-mqtt-ws", fmt.Sprint(ports[1]))
	require.True(t, up.Serves(t), up.Said())

	reports := make(chan string, 16)
	routes := http.NewServeMux()
	routes.Handle("/", http.FileServer(http.Dir("testdata")))
	routes.Handle("/node_modules/", http.FileServer(http.Dir(dir)))
	routes.HandleFunc("/report", func(_ http.ResponseWriter, r *http.Request) { reports <- r.FormValue("text") })
	site := httptest.NewServer(routes)
	t.Cleanup(site.Close)

	open(t, chromium, fmt.Sprintf("%s/page.html?stomp=%d&mqtt=%d", site.URL, ports[0], ports[1]))
	for _, want := range []string{
		"stomp.js v12.stomp: text, bytes and large are intact; redelivered true",
		"MQTT.js 4: text, bytes and large are intact; will gone",
		"MQTT.js 5: text, bytes and large are intact; will gone",
		"other.test: refused, refused",
	} {
		select {
		case got := <-reports:
			require.Equal(t, want, got)
		case <-time.After(2 * time.Minute):
			t.Fatalf("the page has not reported %q", want)
		}
	}
	require.Equal(t, 2, strings.Count(up.Said(), "refuses the page of another site"))
	up.Stop(t)
}

// open shows a page in a headless browser until the test ends. The browser reaches only 127.0.0.1, also as other.test.
func open(t *testing.T, chromium, page string) {
	profile, err := os.MkdirTemp("", "chromium") // its processes may write there while they end, which fails a t.TempDir
	require.NoError(t, err)
	cmd := exec.Command(chromium, "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--disable-extensions", "--disable-dev-shm-usage", "--no-proxy-server",
		"--host-resolver-rules=MAP other.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--user-data-dir="+profile, page)
	if os.Geteuid() == 0 {
		cmd.Args = append(cmd.Args, "--no-sandbox")
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	require.NoError(t, cmd.Start())

	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
		_ = os.RemoveAll(profile)
	})
}
