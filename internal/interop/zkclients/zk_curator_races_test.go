package zkclients

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// curatorRaces are Curator's tests that have a race of their own. TestCuratorTests leaves them out.
var curatorRaces = []string{
	// These two read a counter before the callback that raises it has run.
	"recipes.leader.TestLeaderLatch#testCallbackNotifyLeader",
	"recipes.leader.TestLeaderLatch#testNoServerAtStart",
	// The test counts on a new thread resetting the second latch before the server has answered two requests.
	"recipes.leader.TestLeaderLatch#testResettingOfLeadershipAfterConcurrentLeadershipChange",
	// The test adds its listener for CONNECTED after it has started the client, which may have connected by then.
	"recipes.cache.TestPathChildrenCache#testParentContainerMissing",
	// NODE_REMOVED can arrive earlier than the test expects.
	"recipes.cache.TestTreeCache#testKilledSession",
	// The client takes its new session for lost too, and the cache gets no more events.
	"recipes.cache.TestPathChildrenCache#testKilledSession",
	// The test expects its items in the order of their due times, but one can be consumed before an earlier one is put.
	"recipes.queue.TestDistributedDelayQueue#testSimple",
	// The test counts changes after a read of its own, which can overtake the read that the watcher sends from its thread.
	"recipes.shared.TestSharedCount#testDisconnectReconnectEventDoesNotFireValueWatcher",
}

// curatorExcluded is not even compared with the reference. It fails exactly when CONNECTED arrives late, which is a
// race in the test, and it does so on Apache ZooKeeper 3.9.2 too.
const curatorExcluded = "recipes.shared.TestSharedCount#testMultiClients"

const curatorPackage = "org.apache.curator.framework."

// curatorRacesPattern matches the methods of curatorRaces, and curatorExcluded.
func curatorRacesPattern() string {
	methods := []string{regexp.QuoteMeta(curatorPackage + curatorExcluded)}
	for _, method := range curatorRaces {
		methods = append(methods, regexp.QuoteMeta(curatorPackage+method))
	}
	return "^(" + strings.Join(methods, "|") + ")$"
}

func TestCuratorRaces(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	jars := harness.MavenJars(t, "curator-tests-5.9.0-junit-1.13.4", curatorTestsPOM)
	ours := newJUnit(t, jars, "testdata/curator/org/apache/curator/test/*.java")
	apache := &harness.JUnit{Classpath: filepath.Join(jars, "*")} // Curator starts Apache's server in the test's JVM

	for _, method := range curatorRaces {
		t.Run(method, func(t *testing.T) {
			t.Parallel() // the tests mostly sleep
			harness.CompareRacingTest(t, 20,
				func(t *testing.T, runs int) int { return ours.Repeat(t, curatorPackage+method, runs) },
				func(t *testing.T, runs int) int { return apache.Repeat(t, curatorPackage+method, runs) })
		})
	}
}
