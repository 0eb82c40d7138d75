// Package maven fetches jars for the modules interop and bench, once, into the user's cache directory.
package maven
