// Package harness starts the servers that the tests of this module run against, ours and Apache's, fetches and builds
// third-party programs, and has the clients and workloads that more than one test package needs.
//
// Every server, process and goroutine that it starts ends with the test that asked for it. Test packages run as
// separate processes, perhaps at once, and share two things: loopback ports, of which each process claims a block
// ([FreePorts]), and the folder vivarium-interop in the user's cache, where file locks guard downloads and builds
// ([MavenJars], [Build]).
//
// Paths are relative to the folder of a test package, which is a sibling of this one.
package harness
