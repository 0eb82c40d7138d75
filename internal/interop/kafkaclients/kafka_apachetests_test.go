package kafkaclients

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

// apacheClientTests are the classes of Apache Kafka's own tests that see a broker as a client does, below org.apache.kafka.clients:
// a line is what one JVM runs.
var apacheClientTests = []struct {
	name, classes string
	long          bool
}{
	{name: "groups", classes: "consumer.ConsumerTopicCreationTest consumer.PlaintextConsumerCallbackTest consumer.PlaintextConsumerCloseTest"},
	{name: "secured", long: true, classes: "admin.DescribeAuthorizedOperationsTest consumer.SaslPlainPlaintextConsumerTest"},
	{name: "positions", long: true, classes: "consumer.PlaintextConsumerAssignTest consumer.PlaintextConsumerCommitTest consumer.PlaintextConsumerFetchTest"},
	{name: "subscriptions", long: true, classes: "consumer.PlaintextConsumerPollTest consumer.PlaintextConsumerSubscriptionTest"},
	{name: "consumers", long: true, classes: "consumer.PlaintextConsumerTest"},
	{name: "restarts", long: true, classes: "consumer.ConsumerBounceTest consumer.ConsumerIntegrationTest"},
	{name: "transactions", long: true, classes: `TransactionsWithMaxInFlightOneTest admin.AdminFenceProducersTest admin.DescribeProducersWithBrokerIdTest
		producer.ProducerIntegrationTest producer.ProducerIdExpirationTest TransactionsExpirationTest`},
	{name: "share groups", long: true, classes: "consumer.ShareConsumerTest"},
	{name: "producers and admin", long: true, classes: `ClientRebootstrapTest admin.ConcurrentListOffsetsRequestTest admin.DeleteTopicTest admin.ListOffsetsIntegrationTest
		producer.ProducerFailureHandlingTest producer.ProducerSendWhileDeletionTest`},
}

// apacheClientTestsElsewhere are methods that dial fixed ports of this machine, where others may listen.
const apacheClientTestsElsewhere = `.*#test(WrongBrokerList|FenceProducerTimeoutMs|.*PositionWithErrorConnectionRespectsWakeup).*`

// apacheClientTestsFail are those that fail, and why.
var apacheClientTestsFail = func() map[string]string {
	fail := make(map[string]string)
	for why, names := range map[string]string{
		"wants an assignor written in Java on the brokers":     "ConsumerIntegrationTest.testRackAwareAssignment",
		"wants transaction.version 1":                          "TransactionsExpirationTest.testTransactionAfterProducerIdExpiresWithTV1",
		"changes producer.id.expiration.ms of running brokers": "ProducerIdExpirationTest.testDynamicProducerIdExpirationMs",
		"wants to acknowledge a transaction's marker": `ShareConsumerTest.testAlterReadCommittedToReadUncommittedIsolationLevelWithReleaseAck
			ShareConsumerTest.testAlterReadCommittedToReadUncommittedIsolationLevelWithRejectAck`,
		"wants no start offset before the first verdict": "ShareConsumerTest.testDescribeShareGroupOffsetsForEmptySharePartition",
		"reads a metric of brokers in its own JVM": `ShareConsumerTest.testRenewAcknowledgementOnPoll ShareConsumerTest.testRenewAcknowledgementOnCommitSync
			ShareConsumerTest.testRenewAcknowledgementInvalidStateRecord ShareConsumerTest.testRenewAcknowledgementNoResultInPoll`,
		"looks inside the brokers": `DeleteTopicTest.testDeleteTopicWithCleaner PlaintextConsumerTest.testClassicConsumerQuotaMetricsNotCreatedIfNoQuotasConfigured
			PlaintextConsumerTest.testAsyncConsumerQuotaMetricsNotCreatedIfNoQuotasConfigured
			ConsumerIntegrationTest.testSingleCoordinatorOwnershipAfterPartitionReassignment ProducerFailureHandlingTest.testCannotSendToInternalTopic`,
	} {
		for name := range strings.FieldsSeq(names) {
			fail[name] = why
		}
	}
	return fail
}()

const apacheClientTestsPOM = `<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>interop</groupId><artifactId>kafka-tests</artifactId><version>1</version><packaging>pom</packaging><dependencies>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-clients-integration-tests</artifactId><version>4.3.1</version><classifier>test</classifier></dependency>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-test-common-runtime</artifactId><version>4.3.1</version></dependency>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-test-common-internal-api</artifactId><version>4.3.1</version></dependency>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-test-common-util</artifactId><version>4.3.1</version></dependency>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-clients</artifactId><version>4.3.1</version><classifier>test</classifier></dependency>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka-server-common</artifactId><version>4.3.1</version><classifier>test</classifier></dependency>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.3.1</version></dependency>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.3.1</version><classifier>test</classifier></dependency>
<dependency><groupId>org.junit.platform</groupId><artifactId>junit-platform-console</artifactId><version>1.13.1</version></dependency>
<dependency><groupId>org.mockito</groupId><artifactId>mockito-core</artifactId><version>5.20.0</version></dependency>
<dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.36</version></dependency>
</dependencies></project>`

// TestApacheClientTests runs what Apache Kafka tests its own clients with against brokers of ours over TCP: the class in
// testdata/kafka takes the place of the one that starts brokers in the tests' JVM.
func TestApacheClientTests(t *testing.T) {
	jars := filepath.Join(harness.MavenJars(t, "kafka-client-tests-4.3.1", apacheClientTestsPOM), "*")
	classes := t.TempDir()
	sources, err := filepath.Glob("testdata/kafka/org/apache/kafka/common/test/junit/*.java")
	require.NoError(t, err)
	out, err := exec.Command("javac", append([]string{"-nowarn", "-cp", jars, "-d", classes}, sources...)...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	// Only the share consumer's tests get our kafka.utils.TestUtils. The others call methods that only Apache's has.
	stubs := t.TempDir()
	require.NoError(t, os.Rename(filepath.Join(classes, "kafka"), filepath.Join(stubs, "kafka")))
	for _, g := range apacheClientTests {
		t.Run(harness.Escaped(g.name), func(t *testing.T) {
			if g.long && testing.Short() {
				t.Skip("takes minutes")
			}
			u := &harness.JUnit{Classpath: classes + ":" + jars, Without: apacheClientTestsElsewhere}
			if g.name == "share groups" {
				u.Classpath = stubs + ":" + u.Classpath
			}
			var classes []string
			for c := range strings.FieldsSeq(g.classes) {
				classes = append(classes, "org.apache.kafka.clients."+c)
			}
			u.Run(t, []string{
				"-Xmx768m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dclusters=" + serveClusters(t), "-Dorg.slf4j.simpleLogger.defaultLogLevel=off",
				"-Djunit.jupiter.execution.timeout.default=2m", "-Djunit.jupiter.execution.timeout.thread.mode.default=SEPARATE_THREAD",
			}, classes, apacheClientTestsFail)
		})
	}
}
