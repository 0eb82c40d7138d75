package daemon

import (
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// kafkaSources has the flags that say where a broker's properties come from. Each command adds its own flag for File.
type kafkaSources struct {
	mq.ConfigSources
	env bool
}

func (s *kafkaSources) addFlags(set *flag.FlagSet) {
	set.BoolVar(&s.env, "env", false, "read KAFKA_* variables as Apache's Docker image does; they win over the file")
	set.Func("override", "set a property, as `KEY=VALUE`; it wins over the file and the variables, and may be repeated", func(text string) error {
		s.Overrides = append(s.Overrides, text)
		return nil
	})
}

// given reports whether the command line names any source.
func (s *kafkaSources) given() bool { return s.File != "" || s.env || len(s.Overrides) > 0 }

// load reads the sources. Without any it returns an empty file.
func (s *kafkaSources) load(log *slog.Logger) (*mq.FileConfig, error) {
	if !s.given() {
		return new(mq.FileConfig), nil
	}
	if s.env {
		s.Environ = os.Environ()
		if os.Getenv("CLUSTER_ID") != "" {
			log.Warn("CLUSTER_ID has no effect: a new cluster generates its id")
		}
	}
	file, err := s.Load()
	if err != nil {
		return nil, err
	}
	file.JAASFile = cmdline.JavaOption(os.Getenv, cmdline.JAASOption)
	file.Logger = log
	return file, nil
}

// buildConfig builds a broker's or a node's configuration from file, and logs the file's warnings.
func buildConfig[C mq.Config | mq.NodeConfig](file *mq.FileConfig, log *slog.Logger, build func(*mq.FileConfig) (C, error)) (C, error) {
	cfg, err := build(file)
	for _, w := range file.Warnings {
		log.Warn(w)
	}
	return cfg, err
}

// warnOfTemporaryDir warns if a directory of log.dirs is below /tmp, as in Kafka's sample files.
func warnOfTemporaryDir(dir string, log *slog.Logger) {
	if strings.HasPrefix(dir, "/tmp/") {
		log.Warn("the system may empty the data directory: set log.dirs to a persistent directory", "dir", dir)
	}
}

// zookeeperOptionVariables hold the Java options of zookeeper-server-start.sh and of zkServer.sh. A later one wins.
var zookeeperOptionVariables = []string{"SERVER_JVMFLAGS", "JVMFLAGS", "KAFKA_OPTS"}

// zookeeperClientOptions are read only by ZooKeeper's clients, with which a server shares KAFKA_OPTS.
var zookeeperClientOptions = []string{"sasl.client", "sasl.clientconfig", "sasl.client.username"}

// takeJavaOptions takes the JAAS file from the environment's Java options, if zoo.cfg names none. It adds a warning for
// each other option that Apache ZooKeeper's server would read, because some of those options protect the server.
func takeJavaOptions(file *zk.FileConfig) {
	var jaas, from string
	for _, variable := range zookeeperOptionVariables {
		for option := range strings.FieldsSeq(os.Getenv(variable)) {
			name, value, _ := strings.Cut(option, "=")
			key, ofZookeeper := strings.CutPrefix(name, "-Dzookeeper.")
			ofServer := ofZookeeper && !slices.Contains(zookeeperClientOptions, key)
			switch {
			case name == "-D"+cmdline.JAASOption:
				jaas, from = value, variable
			case ofServer || name == "-Djute.maxbuffer":
				file.Warnings = append(file.Warnings, fmt.Sprintf("%s: %s has no effect: set %s in the zoo.cfg", variable, name, name[len("-D"):]))
			}
		}
	}

	if file.JAASFile == "" {
		file.JAASFile = jaas
	} else if jaas != "" && jaas != file.JAASFile {
		file.Warnings = append(file.Warnings, fmt.Sprintf("%s: the server reads the JAAS file %s, not %s", from, file.JAASFile, jaas))
	}
}

// addCheckFlag adds the flag -check.
func addCheckFlag(set *flag.FlagSet) *bool {
	return set.Bool("check", false, "validate the configuration and exit, without changing data or opening a port")
}

// reportCheck ends a command that was run with -check. err is the result of the validation.
func reportCheck(stdout io.Writer, err error) error {
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(stdout, "the configuration is valid")
	return err
}
