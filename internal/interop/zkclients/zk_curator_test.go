package zkclients

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// TestMutexWithKazoo: kazoo's Lock and ours exclude one another.
func TestMutexWithKazoo(t *testing.T) {
	python := harness.KazooPython(t)
	t.Run("apache", func(t *testing.T) { mutexWith(t, harness.StartApacheZK(t, 1), python, "testdata/kazoo_lock.py") })
	t.Run("ours", func(t *testing.T) { mutexWith(t, harness.StartOurZK(t, 1, false), python, "testdata/kazoo_lock.py") })
}

// TestCurator runs the recipes of Apache Curator against ours, and its mutex
// beside ours.
func TestCurator(t *testing.T) {
	if testing.Short() {
		t.Skip("starts JVMs")
	}
	jars := filepath.Join(harness.MavenJars(t, "curator-5.9.0", curatorPom), "*")
	t.Run("flows", func(t *testing.T) {
		harness.RunToDone(t, "java", "-cp", jars, "testdata/Curator.java", strings.Join(harness.StartOurZK(t, 3, false).Servers, ","))
	})
	t.Run("mutex", func(t *testing.T) {
		mutexWith(t, harness.StartOurZK(t, 1, false), "java", "-cp", jars, "testdata/Curator.java")
	})
}

// TestCuratorTests runs what Apache Curator tests its recipes and its client with
// against processes of ours.
func TestCuratorTests(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	u := newJUnit(t, harness.MavenJars(t, "curator-tests-5.9.0-junit-1.13.4", curatorTestsPOM), "testdata/curator/org/apache/curator/test/*.java")
	u.Without = curatorRacesPattern()
	for _, classes := range []string{
		"imps.TestEnsureContainers imps.TestTransactionsNew imps.TestWatchesBuilder imps.TestWithCluster",
		"recipes.barriers.TestDistributedBarrier recipes.barriers.TestDistributedDoubleBarrier recipes.leader.TestLeaderLatch recipes.leader.TestLeaderSelector",
		"recipes.locks.TestInterProcessMutex recipes.locks.TestInterProcessReadWriteLock recipes.locks.TestInterProcessSemaphore recipes.locks.TestInterProcessSemaphoreMutex",
		"recipes.cache.TestNodeCache recipes.cache.TestPathChildrenCache recipes.cache.TestTreeCache recipes.nodes.TestGroupMember recipes.nodes.TestPersistentNode recipes.watch.TestPersistentWatcher",
		"recipes.queue.TestDistributedDelayQueue recipes.queue.TestDistributedQueue recipes.shared.TestSharedCount",
	} {
		t.Run(strings.Fields(classes)[0], func(t *testing.T) {
			var names []string
			for c := range strings.FieldsSeq(classes) {
				names = append(names, "org.apache.curator.framework."+c)
			}
			u.Run(t, nil, names, curatorTestsFail)
		})
	}
}

// curatorTestsFail are those that fail, and why.
var curatorTestsFail = map[string]string{}

const curatorTestsPOM = `<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>interop</groupId><artifactId>curator-tests</artifactId><version>1</version><packaging>pom</packaging><dependencies>
<dependency><groupId>org.apache.curator</groupId><artifactId>curator-recipes</artifactId><version>5.9.0</version></dependency>
<dependency><groupId>org.apache.curator</groupId><artifactId>curator-recipes</artifactId><version>5.9.0</version><classifier>tests</classifier><type>test-jar</type></dependency>
<dependency><groupId>org.apache.curator</groupId><artifactId>curator-framework</artifactId><version>5.9.0</version><classifier>tests</classifier><type>test-jar</type></dependency>
<dependency><groupId>org.apache.curator</groupId><artifactId>curator-test</artifactId><version>5.9.0</version><exclusions><exclusion><groupId>org.junit.jupiter</groupId><artifactId>*</artifactId></exclusion></exclusions></dependency>
<dependency><groupId>org.junit.platform</groupId><artifactId>junit-platform-console-standalone</artifactId><version>1.13.4</version></dependency>
<dependency><groupId>org.mockito</groupId><artifactId>mockito-core</artifactId><version>4.9.0</version></dependency>
<dependency><groupId>org.assertj</groupId><artifactId>assertj-core</artifactId><version>3.23.1</version></dependency>
<dependency><groupId>org.awaitility</groupId><artifactId>awaitility</artifactId><version>4.1.1</version></dependency>
<dependency><groupId>commons-io</groupId><artifactId>commons-io</artifactId><version>2.17.0</version></dependency>
<dependency><groupId>org.slf4j</groupId><artifactId>slf4j-nop</artifactId><version>1.7.36</version></dependency>
</dependencies></project>`

const curatorPom = `<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>interop</groupId><artifactId>curator</artifactId><version>1</version><packaging>pom</packaging><dependencies>
<dependency><groupId>org.apache.curator</groupId><artifactId>curator-x-discovery</artifactId><version>5.9.0</version></dependency>
<dependency><groupId>org.apache.zookeeper</groupId><artifactId>zookeeper</artifactId><version>3.10.0</version></dependency>
<dependency><groupId>org.slf4j</groupId><artifactId>slf4j-nop</artifactId><version>1.7.36</version></dependency>
</dependencies></project>`

// mutexWith has a third party's lock, run by a program that gets the servers, a
// path and then a command a line, and ours exclude one another.
func mutexWith(t *testing.T, tg *harness.ZKTarget, program ...string) {
	t.Helper()
	ctx := harness.Context(t)
	path := "/" + harness.Escaped(t.Name()) + "/k"
	cmd := exec.CommandContext(ctx, program[0], append(program[1:], tg.Servers[0], path)...)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	answers := bufio.NewReader(out)
	ask := func(command, want string) {
		t.Helper()
		_, err := io.WriteString(in, command+"\n")
		require.NoError(t, err)
		got, err := answers.ReadString('\n')
		require.NoError(t, err)
		require.Equal(t, want+"\n", got)
	}
	require.NoError(t, sharedSession(tg.Connect(t)).WithLock(ctx, "/k", func(context.Context, *zk.Client, *recipes.Grant) error {
		ask("try", "taken") // the lock's znode is new, and was created together with its first child
		return nil
	}))
	ours := recipes.NewMutex(tg.Connect(t), "/k")
	ask("acquire", "acquired")
	_, err = ours.TryLock(ctx)
	require.ErrorIs(t, err, recipes.ErrTaken)
	next := later(func() (*recipes.Grant, error) { return ours.Lock(ctx) })
	ask("release", "released")
	g := next(t)
	ask("try", "taken")
	require.NoError(t, g.Release(ctx))
	g, err = ours.TryLock(ctx)
	require.NoError(t, err)
	ask("try", "taken")
	require.NoError(t, g.Release(ctx))
	ask("acquire", "acquired")
	require.NoError(t, in.Close())
	require.NoError(t, cmd.Wait())
}
