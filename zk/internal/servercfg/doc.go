// Package servercfg holds a server's settings, with their defaults and their validation.
//
// zk.Config documents the fields, and package zoocfg reads them from a file.
package servercfg
