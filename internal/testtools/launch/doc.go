// Package launch runs servers as child processes for the modules interop and bench, and has the command lines of Apache
// Kafka and Apache ZooKeeper. The caller chooses the ports, the settings and the options of the JVM. Like those
// modules, it needs Linux.
package launch
