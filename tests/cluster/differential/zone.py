"""DNS records of the CDN, an external server with many addresses. toFQDNs allows *.shop.test."""

SHORT_TTL_SECONDS = 5
NEIGHBOURS = [f"site{number}.other.test" for number in range(100)]
"""Names that toFQDNs does not allow, with the addresses of api.shop.test."""
BUCKET_ADDRESSES = [f"198.18.2.{number}" for number in range(1, 151)]
UNKNOWN_ADDRESS = "198.18.3.1"
CDN_OPTIONS = (
    *(f"--host-record={name},198.18.1.1,2001:db8:a::101,3600" for name in ("api.shop.test", *NEIGHBOURS)),
    "--host-record=db.shop.test,198.18.1.2,2001:db8:a::102,3600",
    "--host-record=edge.other.test,198.18.1.3,2001:db8:a::103,3600",
    "--cname=region.other.test,edge.other.test,3600",
    "--cname=alias.shop.test,region.other.test,3600",
    *(f"--host-record=bucket.shop.test,{address},3600" for address in BUCKET_ADDRESSES),
    *(
        f"--host-record=short{number}.shop.test,198.18.4.{number},2001:db8:a::40{number},{SHORT_TTL_SECONDS}"
        for number in range(1, 10)
    ),
)
