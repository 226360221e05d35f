// Print the addresses of a name, as Go's own resolver finds them.
package main

import (
	"fmt"
	"net"
	"os"
)

func main() {
	addresses, err := net.LookupHost(os.Args[1])
	if err != nil && !err.(*net.DNSError).IsNotFound {
		panic(err)
	}
	for _, address := range addresses {
		fmt.Println(address)
	}
}
