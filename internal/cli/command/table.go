package command

import (
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/cli/daemon"
	"github.com/vivarium-go/vivarium/internal/cli/kafkacli"
	"github.com/vivarium-go/vivarium/internal/cli/mqttcli"
	"github.com/vivarium-go/vivarium/internal/cli/nodecli"
	"github.com/vivarium-go/vivarium/internal/cli/queuecli"
	"github.com/vivarium-go/vivarium/internal/cli/walcli"
	"github.com/vivarium-go/vivarium/internal/cli/zkcli"
)

// subcommand is a row of the table from which commands are found, and help and completion are written.
type subcommand struct {
	name    string
	run     cmdline.Command // for -h it lists its flags, each at the start of an indented line
	summary string
	example string // the arguments after the name
}

// section is a group of subcommands in the help.
type section struct {
	title    string
	serves   bool // the commands run until they are stopped, and SIGHUP does not stop them
	commands []subcommand
}

// local begins the examples of commands that connect to a broker.
const local = "-server localhost:9092 "

// sections returns the table. It is a function because help and completion are in it and read it.
func sections() []section {
	// script makes the row of a command that package kafkacli implements, in the style of Kafka's shell scripts.
	script := func(name, summary, example string) subcommand {
		return subcommand{name, kafkacli.Find(name), summary, example}
	}
	return []section{
		{title: "Run servers", serves: true, commands: []subcommand{
			{"up", daemon.Up, "run a whole cluster in this process, on loopback ports", "-data ./data -console-port 8080"},
			{"node", daemon.Node, "run one machine's part of a cluster: a ZooKeeper server and a broker", "-id 1 -hosts a,b,c -data ./data -secret-file bus.secret"},
			{"zk", daemon.Zookeeper, "run a ZooKeeper server from a zoo.cfg", "-config zoo.cfg"},
			{"broker", daemon.Broker, "run a Kafka broker from a server.properties", "-config server.properties"},
			{"console", daemon.Console, "serve the web page of a cluster that runs elsewhere", local + "-port 8080"},
		}},
		{title: "Topics and records", commands: []subcommand{
			script("topics", "create, list, describe, extend and delete topics", local+"--create --topic orders"),
			script("console-producer", "write the lines of standard input as records", local+"--topic orders"),
			script("console-consumer", "print records", local+"--topic orders --from-beginning"),
			script("get-offsets", "print the first or last offsets, or those at a time", local+"--topic orders"),
			script("delete-records", "delete records below an offset", local+"--offset-json-file offsets.json"),
		}},
		{title: "Groups, queues and transactions", commands: []subcommand{
			script("groups", "list the groups of all types", local+"--list"),
			script("consumer-groups", "show lag and members; wait for a group; reset and delete offsets", local+"--describe --group billing"),
			{"queues", queuecli.Run, "count, declare, pause, purge and delete queues; find, cancel and retry their messages; redrive dead letters", local + "list"},
			script("share-groups", "show and reset the offsets of share groups", local+"--describe --group mail"),
			script("console-share-consumer", "print records as a member of a share group, and acknowledge them", local+"--topic jobs --group mail"),
			script("transactions", "list transactions; find and abort those that hang", local+"list"),
		}},
		{title: "The cluster", commands: []subcommand{
			script("cluster", "print the cluster's id and brokers", "list-endpoints "+local),
			script("configs", "configure topics, brokers and groups; set quotas and passwords", local+"--describe --topic orders"),
			script("acls", "add, list and remove ACLs", local+"--list"),
			{"mqtt-sessions", mqttcli.Sessions, "list and delete the stored sessions of MQTT clients", "-server localhost:2181 -absent-for 48h"},
			{"mqtt-user", mqttcli.User, "hash a password, and print the user's line for the file of -mqtt-config", "ann >> mqtt.conf"},
			{"elect", kafkacli.Elect, "elect preferred leaders, or unclean ones", local + "-all"},
			script("reassign-partitions", "move replicas between brokers and directories", local+"--list"),
			{"secret", nodecli.Secret, "generate the shared secret that secures a cluster's ports, or its PEM files for other languages", "bus.secret"},
			{"remove-node", nodecli.Remove, "move a node's partitions to the others, and remove it from the quorum", local + "-id 4"},
			{"spread", nodecli.Spread, "even out the partitions over the brokers, as after adding nodes", "-server localhost:9092"},
			script("log-dirs", "print the size of each replica", local+"--describe"),
			script("backup", "write a backup of a running cluster, or verify one", local+"--file shop.backup"),
			script("restore", "make the data directories of a new cluster from a backup", "--file shop.backup --data ./data"),
			script("copy", "copy topics, groups and queues to another cluster", "--from old:9092 --to new:9092 --state ./copy"),
			script("perf-producer", "measure writing", local+"--topic orders --num-records 100000 --record-size 100 --throughput -1"),
			script("perf-consumer", "measure reading", local+"--topic orders --num-records 100000"),
			script("perf-share-consumer", "measure reading as a member of a share group", local+"--topic orders --num-records 100000"),
		}},
		{title: "ZooKeeper", commands: []subcommand{
			{"cli", zkcli.Shell, "read and change znodes, as zkCli.sh does", "-server localhost:2181 ls /"},
			{"status", zkcli.Status, "say whether a server leads or follows", "-server localhost:2181"},
		}},
		{title: "Files on disk", commands: []subcommand{
			{"wal", walcli.Run, "check a stopped process's files, or print one log", "check ./data"},
			{"repair", walcli.Repair, "list the damage in a stopped process's files, and keep the intact data", "./data"},
			{"dirs", walcli.Dirs, "print which topic each directory of a stopped broker holds, and its size", "./data"},
			script("dump-log", "print the batches of a partition", "--print-data-log --files ./data/mq-1/topics/TOPICID/0"),
		}},
		{title: "This program", commands: []subcommand{
			{"help", help, "print this list, or a command's flags", "topics"},
			{"version", version, "print the version", ""},
			{"completion", completion, "print a script that completes commands and flags in bash or zsh", "bash"},
			{"links", kafkacli.Links, "create links to this program with the names of Kafka's scripts", "/opt/kafka/bin"},
		}},
	}
}

// find returns the subcommand with this name, or the zero value, and whether the subcommand runs a server.
func find(name string) (_ subcommand, serves bool) {
	for _, s := range sections() {
		for _, c := range s.commands {
			if c.name == name {
				return c, s.serves
			}
		}
	}
	return subcommand{}, false
}
