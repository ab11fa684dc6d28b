// Prints the result of Go's crypto/x509 for each line of the input that ../tls/chains.rs writes, as one letter.
package main

import (
	"bufio"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

func parse(list string) (certificates []*x509.Certificate, err error) {
	if list == "" {
		return nil, nil
	}
	for _, text := range strings.Split(list, ",") {
		der, err := base64.StdEncoding.DecodeString(text)
		if err != nil {
			panic(err)
		}
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, err
		}
		certificates = append(certificates, certificate)
	}
	return certificates, nil
}

func pool(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, certificate := range certificates {
		pool.AddCert(certificate)
	}
	return pool
}

// Keelson ignores the texts and addresses that these errors are about.
var ignored = []string{
	"invalid attribute value", "cannot parse URI", "failed to parse rfc822Name", "invalid CRL distribution point",
}

func readability(certificate string) string {
	_, err := parse(certificate)
	if err == nil {
		return "."
	}
	for _, text := range ignored {
		if strings.Contains(err.Error(), text) {
			return "?"
		}
	}
	return "m"
}

func verdict(words []string) string {
	if words[0] == "parse" {
		return readability(words[1])
	}
	seconds, _ := strconv.ParseInt(words[1], 10, 64)
	trusted, trustedErr := parse(words[3])
	shown, shownErr := parse(words[4])
	if trustedErr != nil || shownErr != nil {
		return "m"
	}
	options := x509.VerifyOptions{
		Roots:         pool(trusted),
		Intermediates: pool(shown[1:]),
		CurrentTime:   time.Unix(seconds, 0),
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if words[0] == "server" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
		options.DNSName = words[2]
	}
	_, err := shown[0].Verify(options)
	var invalid x509.CertificateInvalidError
	switch {
	case err == nil:
		return "."
	case errors.As(err, &x509.UnhandledCriticalExtension{}) && len(shown[0].UnhandledCriticalExtensions) > 0:
		return "d"
	// If something is wrong with an authority, the certificate's authority counts as unknown.
	case errors.As(err, &x509.UnhandledCriticalExtension{}):
		return "u"
	case errors.As(err, &invalid) && invalid.Cert != shown[0]:
		return "u"
	case errors.As(err, &x509.HostnameError{}):
		return "h"
	case errors.As(err, &x509.UnknownAuthorityError{}):
		return "u"
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return "t"
	case errors.As(err, &invalid):
		return "x"
	case strings.Contains(err.Error(), "attempts limit reached"):
		return "u"
	}
	panic(err)
}

func main() {
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<20)
	for count := 1; lines.Scan(); count++ {
		fmt.Print(verdict(strings.Split(lines.Text(), " ")))
		if count%100 == 0 {
			fmt.Println()
		}
	}
}
