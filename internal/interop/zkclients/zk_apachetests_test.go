package zkclients

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// apacheTests are the classes of Apache ZooKeeper's own tests that see a server as a
// client does: a line is what one JVM runs.
var apacheTests = []struct {
	name, classes string
	long          bool
	options       []string
}{
	{name: "operations", classes: `GetAllChildrenNumberTest GetEphemeralsTest test.ACLRootTest test.ChrootTest test.CreateTest test.DigestAuthDisabledTest
		test.EnforceQuotaTest test.EnsembleAuthTest test.FourLetterWordsQuorumTest test.FourLetterWordsTest test.GetChildren2Test test.MultiOperationTest
		test.NullDataTest test.QuorumQuotaTest test.StatTest test.SyncCallTest test.WatcherFuncTest`},
	{name: "more operations", long: true, classes: `RemoveWatchesCmdTest RemoveWatchesTest ZooKeeperTest server.CreateTTLTest test.AsyncOpsTest test.AsyncTest test.AuthTest
		test.ClientTest test.FourLetterWordsWhiteListTest test.MultiAsyncTransactionTest test.PersistentRecursiveWatcherTest test.PersistentWatcherACLTest
		test.PersistentWatcherTest test.WatcherTest test.ZooKeeperQuotaTest`},
	{name: "sessions", long: true, classes: `test.ClientHammerTest test.ClientRetryTest test.DisconnectedWatcherTest test.DuplicateLocalSessionUpgradeTest test.LocalSessionsOnlyTest
		test.MaxCnxnsTest test.SaslAuthMissingClientConfigTest test.SaslClientTest test.SessionInvalidationTest test.SessionTimeoutTest test.SessionUpgradeTest`},
	{name: "ensembles", long: true, classes: "test.QuorumRestartTest test.QuorumTest test.ReadOnlyModeTest test.WatchEventWhenAutoResetTest"},
	{name: "reconfigurations", long: true, classes: "test.ReconfigExceptionTest test.ReconfigMisconfigTest test.ReconfigTest"},
	{name: "small frames", long: true, classes: "test.BufferSizeTest", options: []string{"-Djute.maxbuffer=100"}},
}

// apacheTestsFail are those that fail, and why.
var apacheTestsFail = func() map[string]string {
	const inside = "looks inside the server's process"
	fail := map[string]string{
		"ReadOnlyModeTest.testGlobalSessionInRO":           "wants no session in read-only mode without localSessionsEnabled",
		"ReconfigTest.testPortChangeToBlockedPortFollower": "wants the old port to be free though the new one is taken",
		"ReconfigTest.testPortChangeToBlockedPortLeader":   "likewise",
	}
	for name := range strings.FieldsSeq(`ClientTest.testPathValidation CreateTTLTest.testCreate CreateTTLTest.testCreateAsync CreateTTLTest.testCreateSequential
		CreateTTLTest.testModifying CreateTTLTest.testMulti QuorumTest.testLeaderShutdown ReadOnlyModeTest.testSeekForRwServer
		RemoveWatchesTest.testRemoveAllChildWatchesOnAPath RemoveWatchesTest.testRemoveAllDataWatchesOnAPath RemoveWatchesTest.testRemoveAllPersistentRecursiveWatchesOnAPath
		RemoveWatchesTest.testRemoveAllPersistentWatchesOnAPath RemoveWatchesTest.testRemoveAllPersistentWatchesOnAPathPartially RemoveWatchesTest.testRemoveAllWatchesOnAPath
		RemoveWatchesTest.testRemovePersistentWatchesOnAPathPartially ReconfigTest.testInitialConfigHasPositiveVersion
		ReconfigTest.testJMXBeanAfterRemoveAddOne ReconfigTest.testJMXBeanAfterRoleChange ReconfigTest.testQuorumSystemChange ReconfigTest.testReconfigEnablemntWithRollingRestart
		WatcherTest.testWatcherCount ZooKeeperQuotaTest.testQuota`) {
		fail[name] = inside
	}
	return fail
}()

const apacheTestsPOM = `<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>interop</groupId><artifactId>zookeeper-tests</artifactId><version>1</version><packaging>pom</packaging><dependencies>
<dependency><groupId>org.apache.zookeeper</groupId><artifactId>zookeeper</artifactId><version>3.9.5</version></dependency>
<dependency><groupId>org.apache.zookeeper</groupId><artifactId>zookeeper</artifactId><version>3.9.5</version><classifier>tests</classifier><type>test-jar</type></dependency>
<dependency><groupId>org.junit.platform</groupId><artifactId>junit-platform-console-standalone</artifactId><version>1.10.2</version></dependency>
<dependency><groupId>org.mockito</groupId><artifactId>mockito-core</artifactId><version>4.9.0</version></dependency>
<dependency><groupId>org.hamcrest</groupId><artifactId>hamcrest-all</artifactId><version>1.3</version></dependency>
<dependency><groupId>io.dropwizard.metrics</groupId><artifactId>metrics-core</artifactId><version>4.1.12.1</version></dependency>
<dependency><groupId>org.xerial.snappy</groupId><artifactId>snappy-java</artifactId><version>1.1.10.5</version></dependency>
<dependency><groupId>commons-io</groupId><artifactId>commons-io</artifactId><version>2.17.0</version></dependency>
<dependency><groupId>commons-cli</groupId><artifactId>commons-cli</artifactId><version>1.5.0</version></dependency>
</dependencies></project>`

// TestApacheTests runs what Apache ZooKeeper tests its own server with against
// processes of ours: the classes in testdata/zookeeper take the place of those that
// start servers in the tests' JVM.
func TestApacheTests(t *testing.T) {
	u := newJUnit(t, harness.MavenJars(t, "zookeeper-tests-3.9.5", apacheTestsPOM), "testdata/zookeeper/org/apache/zookeeper/*/*.java")
	for _, g := range apacheTests {
		t.Run(harness.Escaped(g.name), func(t *testing.T) {
			if g.long && testing.Short() {
				t.Skip("takes minutes")
			}
			var classes []string
			for c := range strings.FieldsSeq(g.classes) {
				classes = append(classes, "org.apache.zookeeper."+c)
			}
			// As Apache's build has it: super:test.
			options := append(g.options, "-Dzookeeper.DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=")
			u.Run(t, options, classes, apacheTestsFail)
		})
	}
}

// newJUnit compiles what takes the place of classes in the jars.
func newJUnit(t *testing.T, jars, sources string) *harness.JUnit {
	t.Helper()
	dir := t.TempDir()
	u := &harness.JUnit{Server: harness.BuildCommand(t, harness.Root), Classpath: filepath.Join(dir, "classes") + ":" + filepath.Join(jars, "*")}
	files, err := filepath.Glob(sources)
	require.NoError(t, err)
	require.NotEmpty(t, files)
	javac := append([]string{"-nowarn", "-cp", filepath.Join(jars, "*"), "-d", filepath.Join(dir, "classes")}, files...)
	out, err := exec.Command("javac", javac...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return u
}
