package sicknode

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
)

// sandboxWithExamples runs the test again in namespaces, and returns "". In that second run it returns a directory with
// the command and an example.
func sandboxWithExamples(t *testing.T, example string) (dir string) {
	if testing.Short() {
		t.Skip("takes about a minute")
	}
	if programs := os.Getenv(envProgram); programs != "" {
		dir = os.Getenv(envDir)
		enterSandbox(t, dir)
		shell(t, `cp "$2" "$3" "$1"`, append([]string{dir}, filepath.SplitList(programs)...)...)
		return dir
	}

	if err := probe(t, packetFilter); err != nil {
		t.Skipf("no network namespaces: %v", err)
	}
	programs := harness.BuildCommand(t, harness.Root) + ":" + harness.Build(t, harness.Root, example, "./examples/"+example)
	runInNamespaces(t, programs, packetFilter)
	return ""
}

// afterTheTutorial continues in the tutorial's shell. It changes the secret in three deploys, and then restores a
// backup after all disks are lost.
const afterTheTutorial = `
for n in 1 2 3; do start $n; done
await_all
cp bus.secret old.secret
./vivarium secret new.secret
cat old.secret new.secret >bus.secret
deploy accept-new-secret
cat new.secret old.secret >bus.secret
deploy use-new-secret
cat new.secret >bus.secret
deploy drop-old-secret
./vivarium topics --list -server $hosts -secret-file old.secret 2>&1 | grep -o 'the secrets differ'

./vivarium backup --file shop.backup -server $hosts -secret-file bus.secret
kill ${pid[@]}
wait
rm -r data1 data2 data3
./vivarium restore --file shop.backup --data data1
for n in 1 2 3; do start $n; done
curl $retry -d '{"id": "5", "item": "tea"}' localhost:8083/orders
count
kill ${pid[@]}
wait
`

// TestReplicasTutorial runs the page's shell blocks as they stand, and looks for the lines of its text blocks.
func TestReplicasTutorial(t *testing.T) {
	dir := sandboxWithExamples(t, "shop")
	if dir == "" {
		return
	}
	page, err := os.ReadFile(filepath.Join(harness.Root, "mq/docs/start/three-replicas.md"))
	require.NoError(t, err)
	blocks := map[string]string{}
	for _, m := range regexp.MustCompile("(?s)```(\\w+)\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		blocks[m[1]] += m[2]
	}
	require.NotEmpty(t, blocks["text"])

	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-exc", blocks["sh"]+afterTheTutorial)
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID} // the shops end with the shell
	var trace bytes.Buffer
	cmd.Stderr = &trace
	output, err := cmd.Output()
	logs, _ := shellCommand(`cd "$1"; grep -v '^mail' shop?.log`, dir).CombinedOutput()
	t.Logf("%s", logs)
	require.NoError(t, err, "%s", &trace)
	for line := range strings.Lines(blocks["text"] + "the secrets differ\norders stored: 17\nmails sent: 17\n") {
		require.Contains(t, string(output), line)
	}
}

// replicas are three machines with the host names of the shop's StatefulSet. Each has a volume of its own at the same
// path, so that all take the same address.
type replicas struct {
	*statefulSet
	dir, address string
}

func newReplicas(t *testing.T, dir, example string) replicas {
	r := replicas{statefulSet: newStatefulSet(t, "examples/shop/statefulset.yaml", filepath.Join(dir, example), dir), dir: dir}
	shell(t, `cd "$1"; mkdir data; ./vivarium secret secret`, dir)
	paths := strings.NewReplacer(r.find(`data, mountPath: ([^}]+)`)[0], dir+"/data", r.find(`secret, mountPath: ([^,]+)`)[0], dir)
	r.address = paths.Replace(r.find(`BUS, value: "(.*)"`)[0])
	return r
}

func (r replicas) run(address string, pods ...*node) {
	const script = `echo "$1" >/proc/sys/kernel/hostname; mount --bind "$2" "$3"; BUS=$4 ZK=$4 LISTEN=:8080 exec "$5"`
	for _, pod := range pods {
		pod.argv = []string{
			"nsenter", "--net=" + pod.netns, "unshare", "--uts", "--mount", "sh", "-ec", script, "sh",
			fmt.Sprint("shop-", pod.id-1), pod.volume, r.dir + "/data", address, r.program,
		}
		pod.start(r.T)
	}
}

func (r replicas) publishNames() {
	var text []byte
	for _, pod := range r.pods {
		text = fmt.Appendf(text, "%s shop-%d.bus\n", pod.host, pod.id-1)
	}
	require.NoError(r, os.WriteFile(r.hostsFile, text, 0o644))
}

// awaitLine waits until one of the pods has printed the text, and returns that pod.
func (r replicas) awaitLine(text string, pods ...*node) *node {
	r.Helper()
	found := -1
	testwait.Within(r, patience, text, func() bool {
		found = slices.IndexFunc(pods, func(pod *node) bool { return bytes.Contains(pod.log.bytes(), []byte(text)) })
		return found >= 0
	})
	return pods[found]
}

// call repeats a request until a pod's shop accepts it.
func (r replicas) call(pod *node, method, path, body string) {
	r.Helper()
	testwait.Within(r, patience, body, func() bool {
		require.False(r, pod.died(), "pod %d has ended", pod.id)
		request, err := http.NewRequest(method, "http://"+pod.address(8080)+path, strings.NewReader(body))
		require.NoError(r, err)
		response, err := probeClient.Do(request)
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode == http.StatusOK
	})
}

func (r replicas) order(pod *node, id string) {
	r.Helper()
	r.call(pod, "POST", "/orders", fmt.Sprintf(`{"id": %q, "item": "tea"}`, id))
	r.awaitLine(fmt.Sprintf(`mail for order %q: "tea" costs 250`, id), r.pods...)
}

func (r replicas) awaitThreeCopies() {
	r.Helper()
	testwait.Within(r, patience, "all partitions have three copies in sync", func() bool {
		out, err := shellCommand(`cd "$1"; ./vivarium topics --describe -server shop-2.bus -secret-file secret`, r.dir).Output()
		return err == nil && bytes.Count(out, []byte("Isr:")) == len(regexp.MustCompile(`Isr: .,.,.`).FindAll(out, -1))
	})
}

func TestReplicasShareOneAddress(t *testing.T) {
	dir := sandboxWithExamples(t, "shop")
	if dir == "" {
		return
	}
	r := newReplicas(t, dir, "shop")
	first, second, third := r.pods[0], r.pods[1], r.pods[2]
	r.run("file:"+dir+"/data", first)
	r.call(first, "PUT", "/prices/tea", "250")
	r.order(first, "alone")
	first.kill()

	// A node starts before any name resolves. When the two empty ones have met, they still wait for the first.
	r.run(r.address, second)
	r.awaitLine("no leader yet", second)
	r.publishNames()
	r.run(r.address, third)
	r.awaitLine("not heard of yet: server 1 (shop-0.bus:2888), which", third)
	r.run(r.address, first)
	r.order(third, "grown")
	r.call(third, "GET", r.find(`readinessProbe:\s+httpGet: \{path: (\S+),`)[0], "")
	r.awaitThreeCopies()

	second.kill()
	moveSecondPod(t, second)
	r.run(r.address, second)
	r.order(first, "while the name is stale")
	r.publishNames()
	r.order(second, "moved")
	r.awaitThreeCopies()

	first.kill()
	r.order(second, "without the first")
}

func TestReplicasElectALeader(t *testing.T) {
	dir := sandboxWithExamples(t, "leader")
	if dir == "" {
		return
	}
	r := newReplicas(t, dir, "leader")
	r.run(r.address, r.pods...)
	r.awaitLine("no leader yet", r.pods...)
	r.publishNames()

	const leads = "this process leads"
	leader := r.awaitLine(leads, r.pods...)
	others := slices.DeleteFunc(slices.Clone(r.pods), func(pod *node) bool { return pod == leader })
	for _, pod := range others {
		require.NotContains(t, string(pod.log.bytes()), leads)
		testwait.Within(t, patience, "the member serves", func() bool {
			return shellCommand(`cd "$1"; ./vivarium status -server "shop-$2.bus:2181" -secret-file secret`, dir, fmt.Sprint(pod.id-1)).Run() == nil
		})
	}
	leader.kill()
	r.awaitLine(leads, others...)
}
