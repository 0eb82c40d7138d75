package harness

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/vivarium-go/vivarium/zk"
)

// ZookeeperPOM names the release that decides what is right, for maven.
const ZookeeperPOM = `<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>interop</groupId><artifactId>zookeeper</artifactId><version>1</version><packaging>pom</packaging><dependencies>
<dependency><groupId>org.apache.zookeeper</groupId><artifactId>zookeeper</artifactId><version>3.9.5</version></dependency>
<dependency><groupId>io.dropwizard.metrics</groupId><artifactId>metrics-core</artifactId><version>4.1.12.1</version></dependency>
<dependency><groupId>org.xerial.snappy</groupId><artifactId>snappy-java</artifactId><version>1.1.10.5</version></dependency>
<dependency><groupId>commons-cli</groupId><artifactId>commons-cli</artifactId><version>1.5.0</version></dependency>
</dependencies></project>`

// StartApacheZK39 starts one server of Apache ZooKeeper 3.9, which does not sync
// its disk, as the target of a differential test.
func StartApacheZK39(t testing.TB, options ...string) *DiffTarget {
	t.Helper()
	return StartApacheZKs39(t, 1, "", options...)
}

// StartApacheZKs39 starts n such servers with more lines in their zoo.cfg.
func StartApacheZKs39(t testing.TB, n int, more string, options ...string) *DiffTarget {
	t.Helper()
	jars := MavenJars(t, "zookeeper-3.9.5", ZookeeperPOM)
	options = append(options, "-Dzookeeper.forceSync=no", "-Dznode.container.checkIntervalMs=3600000")
	tg := StartApacheZKOf(t, n, filepath.Join(jars, "*"), "minSessionTimeout=400\nmaxSessionTimeout=60000\n"+more, options...)
	return &DiffTarget{Name: "apache", Servers: tg.Servers, Super: true}
}

// DiffConfig is how a server of ours is configured as startApache39's is.
func DiffConfig() zk.Config {
	return zk.Config{
		TickTime: 200 * time.Millisecond, MinSessionTimeout: 400 * time.Millisecond, MaxSessionTimeout: time.Minute,
		ExtendedTypes: true, SuperDigest: SuperDigest, ContainerCheckInterval: time.Hour,
	}
}

// A diffTarget is what a sequence is sent to.
type DiffTarget struct {
	Name    string
	Servers []string // a slot's connections go to one of them
	Super   bool     // the auditor is the super user
	// Where servers listen is a name in reconfigurations and in what is told of them.
	Addresses, Names *strings.Replacer
	// The configuration is not in the history there, so its Stat is not compared.
	Fixed bool
}
