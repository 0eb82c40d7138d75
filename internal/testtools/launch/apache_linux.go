package launch

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"
)

// ZooKeeperJar is where Debian's package zookeeper installs the server.
const ZooKeeperJar = "/usr/share/java/zookeeper.jar"

// Kafka returns the command that runs a node of Apache Kafka with a file of properties.
func Kafka(classPath, properties string, jvmOptions ...string) *exec.Cmd {
	const logLevel = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
	return exec.Command("java", slices.Concat([]string{logLevel}, jvmOptions, []string{"-cp", classPath, "kafka.Kafka", properties})...)
}

// ZooKeeper returns the command that runs a server of Apache ZooKeeper with the zoo.cfg in dir.
func ZooKeeper(classPath, dir string, jvmOptions ...string) *exec.Cmd {
	const class = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
	return exec.Command("java", slices.Concat(jvmOptions, []string{"-cp", classPath, class, filepath.Join(dir, "zoo.cfg")})...)
}

// ConfigureZooKeeper makes dir the data directory of the server with an id. settings are further lines of its zoo.cfg.
func ConfigureZooKeeper(dir string, id int, settings string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "myid"), fmt.Appendln(nil, id), 0o600); err != nil {
		return err
	}
	config := fmt.Appendf(nil, "dataDir=%s\nmaxClientCnxns=0\nadmin.enableServer=false\n%s", dir, settings)
	return os.WriteFile(filepath.Join(dir, "zoo.cfg"), config, 0o600)
}

// FourLetterWord sends a command such as srvr to a ZooKeeper server, and returns the response. The timeout applies to
// connecting, and again to the exchange.
func FourLetterWord(addr, word string, timeout time.Duration) (string, error) {
	conn, err := net.DialTimeout("tcp", addr, timeout)
	if err != nil {
		return "", err
	}
	defer conn.Close()

	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return "", err
	}
	if _, err := io.WriteString(conn, word); err != nil {
		return "", err
	}
	response, err := io.ReadAll(conn)
	if os.IsTimeout(err) {
		return "", err
	}
	return string(response), nil // a server may end its response with a reset
}
