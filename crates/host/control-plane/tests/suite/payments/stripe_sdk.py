"""Repeats the host's requests with Stripe's SDK, and checks all data against the SDK's types."""

import json
import sys
import typing

import stripe
from stripe.params import InvoicePaymentListParams
from stripe.params.checkout import SessionCreateParams, SessionListParams

given = json.loads(sys.argv[1])
stripe.api_base, stripe.api_key = given["url"], given["key"]


def alternatives(annotation, module):
    """The classes and literal values that an annotation allows."""
    if isinstance(annotation, typing.ForwardRef):
        annotation = annotation.__forward_arg__
    if isinstance(annotation, str):
        names = vars(sys.modules[module])
        return [names[name] for name in annotation.split("|") if name in names]
    if typing.get_origin(annotation) is typing.Literal:
        return list(typing.get_args(annotation))
    arguments = typing.get_args(annotation)
    return [each for part in arguments for each in alternatives(part, module)] or [annotation]


def check_params(params, declared):
    """Every parameter is one that the SDK declares."""
    for name, value in params.items():
        nested = alternatives(declared.__annotations__[name], declared.__module__)[0:1]
        for item in value if isinstance(value, list) else [value]:
            if isinstance(item, dict) and name not in ("metadata", "items"):
                check_params(item, nested[0])
    return params


def check_object(parsed):
    """Every member is one that the SDK declares, and every status is one that it lists."""
    declared = type(parsed)
    for name in parsed.to_dict():
        allowed = alternatives(declared.__annotations__[name], declared.__module__)
        literals = [each for each in allowed if isinstance(each, str)]
        assert not literals or parsed[name] in literals, (declared, name, parsed[name])
        if isinstance(parsed[name], stripe.StripeObject) and name not in ("metadata", "items"):
            check_object(parsed[name])
    return parsed


TERMS = (
    "The [terms of service](https://host.example/terms) apply. "
    "Storage costs $0.30 per GB for 30 days, charged by the second from a prepaid balance. "
    "With 1 GB stored, a balance of $10 lasts about 33 months. For help, write to help@host.example."
)
metadata = {"minca_fund": given["subscription"], "minca_host": given["host"]}
monthly_metadata = metadata | {"minca_opened": given["opened"]}
price = {
    "currency": "usd",
    "unit_amount": 1000,
    "tax_behavior": "inclusive",
    "product_data": {"name": 'Hosting at Example "hosting"'},
}
for mode, recurrence, placement in [
    ("payment", {}, {"metadata": metadata, "invoice_creation": {"enabled": True}}),
    (
        "subscription",
        {"recurring": {"interval": "month"}},
        {"subscription_data": {"metadata": monthly_metadata}},
    ),
]:
    params = {
        "mode": mode,
        "client_reference_id": given["subscription"],
        "success_url": "https://host.example/host/paid?checkout={CHECKOUT_SESSION_ID}",
        "cancel_url": "https://host.example/host/paid?cancelled=1",
        "managed_payments": {"enabled": False},
        "custom_text": {"submit": {"message": TERMS}},
        "line_items": [{"quantity": 1, "price_data": price | recurrence}],
    }
    params = check_params(params | placement, SessionCreateParams)
    session = check_object(stripe.checkout.Session.create(**params))
    taxed_price = price | {"tax_behavior": "inclusive", "product_data": {"tax_code": "txcd_1"}}
    tax = {"automatic_tax": {"enabled": True}, "tax_id_collection": {"enabled": True}}
    check_params(tax | {"line_items": [{"price_data": taxed_price}]}, SessionCreateParams)
    announcement = {"custom_text": {"after_submit": {"message": TERMS}}, "metadata": metadata}
    check_params(announcement, SessionCreateParams)
    assert session.amount_total == 1000 and session.url.startswith("https://")


def sessions(intent):
    params = check_params({"payment_intent": intent}, SessionListParams)
    return stripe.checkout.Session.list(**params).data


[session] = sessions(given["once"])
assert check_object(session).metadata.to_dict() == metadata
assert sessions(given["monthly"]) == []
params = {
    "payment": {"type": "payment_intent", "payment_intent": given["monthly"]},
    "expand": ["data.invoice"],
}
[payment] = stripe.InvoicePayment.list(**check_params(params, InvoicePaymentListParams)).data
details = check_object(payment).invoice.parent.subscription_details
assert details.metadata.to_dict() == monthly_metadata

for signature, body in given["webhooks"]:
    check_object(stripe.Webhook.construct_event(body, signature, given["secret"]))
    try:
        stripe.Webhook.construct_event(body.replace("usd", "eur"), signature, given["secret"])
    except stripe.SignatureVerificationError:
        continue
    raise AssertionError("the SDK accepted an altered webhook")
