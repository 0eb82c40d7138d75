package sicknode

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/mq"
)

// statefulSet plays Kubernetes for the manifest: each pod is a process in a network namespace, and the names are those
// in the /etc/hosts of the test's mount namespace.
type statefulSet struct {
	*testing.T
	program, manifest, hostsFile string
	pods                         []*node
}

// TestStatefulSet runs the arguments and probes of the manifest in the manual.
func TestStatefulSet(t *testing.T) {
	if testing.Short() {
		t.Skip("takes half a minute")
	}
	program, dir := os.Getenv(envProgram), os.Getenv(envDir)
	if program == "" {
		if err := probe(t, packetFilter); err != nil {
			t.Skipf("no network namespaces: %v", err)
		}
		runInNamespaces(t, harness.BuildCommand(t, harness.Root), packetFilter)
		return
	}
	enterSandbox(t, dir)
	s := newStatefulSet(t, "examples/vivarium/service/statefulset.yaml", program, dir)
	require.NoError(t, secret.Keep(s.secretFile()))
	s.start("shop")
	s.await("livenessProbe", http.StatusOK)
	s.await("readinessProbe", http.StatusServiceUnavailable)
	s.resolve("shop")
	s.await("readinessProbe", http.StatusOK)
	s.exchange("mq-1.mq.shop.svc:9092", "mq-2.mq.shop.svc", 0)
	s.exchange("mq-2.mq.shop.svc:9092", "mq-2.mq.shop.svc", 1)

	pod := s.pods[1] // is killed, and comes back with another address
	pod.kill()
	moveSecondPod(t, pod)
	pod.start(t)
	s.await("livenessProbe", http.StatusOK)
	s.resolve("shop")
	s.await("readinessProbe", http.StatusOK)

	killAll(s.pods)
	s.resolve("renamed")
	s.start("renamed")
	s.await("readinessProbe", http.StatusOK)
	s.exchange("mq-3.mq.renamed.svc:9092", "mq-2.mq.renamed.svc", 2)
}

// moveSecondPod gives pod 2 another IP address.
func moveSecondPod(t *testing.T, pod *node) {
	shell(t, `nsenter --net="$1" sh -ec "ip address flush dev eth0; ip address add 198.18.2.3/24 dev eth0; ip route add default via 198.18.2.1"`, pod.netns)
	pod.host = "198.18.2.3"
}

func newStatefulSet(t *testing.T, manifestFile, program, dir string) *statefulSet {
	manifest, err := os.ReadFile(filepath.Join(harness.Root, manifestFile))
	require.NoError(t, err)
	s := &statefulSet{T: t, program: program, manifest: string(manifest), hostsFile: filepath.Join(dir, "hosts")}
	shell(t, `touch "$1"; mount --bind "$1" /etc/hosts; echo nameserver 127.0.0.1 >"$2"
		[ ! -e /etc/resolv.conf ] || mount --bind "$2" /etc/resolv.conf`, s.hostsFile, filepath.Join(dir, "resolv.conf"))
	for id := 1; id <= 3; id++ {
		pod := &node{id: id, volume: filepath.Join(dir, fmt.Sprint("volume", id))}
		require.NoError(t, os.MkdirAll(filepath.Join(pod.volume, "lost+found"), 0o700))
		s.pods = append(s.pods, pod)
	}
	attachNetwork(t, dir, s.pods)
	t.Cleanup(func() {
		killAll(s.pods)
		for _, pod := range s.pods {
			if t.Failed() {
				t.Logf("pod %d:\n%s", pod.id, pod.log.excerpt())
			}
		}
	})
	return s
}

// find returns the groups of a pattern's first match in the manifest.
func (s *statefulSet) find(pattern string) []string {
	match := regexp.MustCompile(pattern).FindStringSubmatch(s.manifest)
	require.NotNil(s, match, pattern)
	return match[1:]
}

// secretFile is the key of the Kubernetes secret, in the directory that all pods mount.
func (s *statefulSet) secretFile() string { return filepath.Join(filepath.Dir(s.hostsFile), "secret") }

func (s *statefulSet) start(namespace string) {
	for _, pod := range s.pods {
		expand := strings.NewReplacer("$(ID)", fmt.Sprint(pod.id), "$(NAMESPACE)", namespace, s.find(`mountPath: ([^}]+)`)[0], pod.volume,
			s.find(`name: secret, mountPath: ([^,]+)`)[0], filepath.Dir(s.secretFile()))
		pod.argv = []string{"nsenter", "--net=" + pod.netns, s.program}
		for line := range strings.Lines(s.find(`args:\n((?: +- ".*"\n)+)`)[0]) {
			pod.argv = append(pod.argv, expand.Replace(strings.Split(line, `"`)[1]))
		}
		pod.start(s.T)
	}
}

// resolve publishes the pods' names in a namespace.
func (s *statefulSet) resolve(namespace string) {
	var text []byte
	for _, pod := range s.pods {
		text = fmt.Appendf(text, "%s mq-%d.mq.%s.svc\n", pod.host, pod.id, namespace)
	}
	require.NoError(s, os.WriteFile(s.hostsFile, text, 0o644))
}

// await waits until a probe of the manifest has that status on every pod.
func (s *statefulSet) await(probe string, want int) {
	get := s.find(probe + `:\s+httpGet: \{path: (\S+), port: (\d+)`)
	for _, pod := range s.pods {
		_, err := fmt.Sscan(get[1], &pod.ports.metrics)
		require.NoError(s, err)
		responds := func() bool {
			response, err := probeClient.Get("http://" + pod.address(pod.ports.metrics) + get[0])
			if err != nil {
				return false
			}
			defer response.Body.Close()
			return response.StatusCode == want
		}
		require.Eventually(s, func() bool { return responds() || pod.died() }, patience, 100*time.Millisecond, "%s of pod %d", probe, pod.id)
		require.False(s, pod.died(), "pod %d has ended", pod.id)
	}
}

// exchange writes a record through a seed. It checks the record's offset, and the name that broker 2 advertises.
func (s *statefulSet) exchange(seed, advertised string, offset int64) {
	ctx, cancel := context.WithTimeout(s.Context(), patience)
	defer cancel()
	c, err := mq.Open(ctx, "kafka://"+seed+"?secret-file="+s.secretFile())
	require.NoError(s, err)
	defer c.Close()
	if offset == 0 {
		require.NoError(s, c.CreateTopic(ctx, mq.TopicSpec{Name: "orders", Partitions: 1, Replicas: 3}))
	}
	p, err := c.NewProducer(mq.ProducerConfig{})
	require.NoError(s, err)
	record := &mq.Record{Topic: "orders"}
	require.NoError(s, p.SendSync(ctx, record))
	require.Equal(s, offset, record.Offset)
	cluster, err := c.Cluster(ctx)
	require.NoError(s, err)
	require.Len(s, cluster.Brokers, 3)
	require.Equal(s, advertised, cluster.Brokers[1].Host)
}
