"""Says in sentences how complete the result of a search or a fetch is."""

from collections.abc import Iterable

from meshpacs.admin_client.transport import Json
from meshpacs.admin_client.wording import clock, count_studies, labels, milliseconds, plural
from meshpacs.common.errors import Unavailable

UNSOUGHT = {
    "no_consent": "No other clinic was asked, because the patient's consent is not recorded.",
    "placeholder": "The patient was not named to separate practices, because others could have "
    "this name and birth date. Complete them with `meshpacs correct STUDY_UID`.",
}
"""Why a patient's priors were not sought at other clinics."""


_SHORTFALLS = {
    "truncated": "{clinic} has more rows than it returned; narrow the search, or use --json for "
    "all.",
    "other_name": "A study with this Patient ID differs in name from the order, and is not listed. "
    "It may be the patient's: staff decide that under To do on the web page.",
    "unindexed": "{clinic} has not indexed {studies} for this search yet.",
    "uncertain": "Not all answers could be compared, so counts with ≥ may be too low.",
    "locked": "This node withholds {studies} that may match, because it lacks the key to a "
    "correction. See `meshpacs health`.",
    "lost": "{clinic} has lost images of {studies} that may match.",
}
"""The sentence for each reason of `query/shortfalls.py`. Those of the clinics that are `missing`
or have `withheld` studies need the details in the report."""


def reasons(found: Json) -> set[str]:
    """The reasons why a result may be incomplete."""
    return {shortfall["reason"] for shortfall in found["shortfalls"]}


def _sentences(shortfalls: Iterable[Json]) -> list[str]:
    return [
        _SHORTFALLS[one["reason"]].format(
            clinic=one["clinic"] or "A clinic", studies=count_studies(one["studies"])
        )
        for one in shortfalls
        if one["reason"] not in ("missing", "withheld")
    ]


def search_gaps(found: Json) -> list[str]:
    """Say why matches can be missing; nothing if copies cover all absent clinics."""
    if is_covered(found):
        return _sentences(found["shortfalls"])
    _count, *sentences = completeness(found)
    return ["This answer is not complete.", *sentences]


def limited_search_gaps(found: Json, limit: int) -> list[str]:
    """Say that a limit has cut a result, and why else matches can be missing."""
    others = [one for one in found["shortfalls"] if one["reason"] != "truncated"]
    return [
        *search_gaps(found | {"shortfalls": others}),
        f"The limit of {limit} has cut the result: raise it, or narrow the search.",
    ]


def prior_gaps(found: Json) -> list[str]:
    """Say why priors can be missing."""
    uncovered = found["uncovered"]
    gaps = [f"There may be more at {', '.join(uncovered)}."] if uncovered else []
    if why := UNSOUGHT.get(found.get("unsought") or ""):
        gaps.append(why)
    return gaps + _sentences(one for one in found["shortfalls"] if one["studies"])


def fetch_gaps(done: Json) -> list[str]:
    """Say which unheard clinics may have more of a fetched study."""
    if not done["unheard"] or done.get("covered"):
        return []
    names = ", ".join(member["name"] for member in done["unheard"])
    return [f"No answer from {names}. Other clinics may have more of this study."]


def missing_instances(done: Json) -> Unavailable:
    """The error for a partial fetch."""
    return Unavailable(
        f"{plural(done['missing_total'], 'instance')} could not be fetched: no clinic that "
        "answers has a copy.",
        "Fetch again when more clinics are running.",
    )


def has_answered(member: Json) -> bool:
    return member["status"] in ("answered", "truncated")


def completeness(found: Json) -> list[str]:
    """Say how many clinics answered, then why others did not, and what else a result may lack."""
    return [*_clinics(found["report"]), *_sentences(found["shortfalls"])]


def _clinics(report: Json | None) -> list[str]:
    if report is None:
        return ["Only this clinic's archive was searched."]
    asked = [member for member in report["members"] if member["status"] != "outside"]
    answered = [member for member in asked if has_answered(member)]
    hops = max((member["hops"] for member in answered), default=0)
    distance = f", over at most {plural(hops, 'hop')}" if hops else ""
    clinics = plural(len(asked), "clinic")
    took = milliseconds(report["took_us"])
    sentences = [f"{len(answered)} of {clinics} answered in {took}{distance}."]
    sentences += [missing_answer(member) for member in asked if not has_answered(member)]
    sentences += _limits(report)
    outside = sorted(m["name"] for m in report["members"] if m["status"] == "outside")
    if outside and report.get("no_path"):
        names = ", ".join(outside)
        sentences.append(f"No path leads to {names}, whatever the TTL: search without a TTL.")
    elif outside:
        sentences.append(f"{plural(len(outside), 'clinic')} further away: not asked.")
    if report["doubtful"]:
        sentences.append("A connection failed, so some of these may be near enough after all.")
    if report["cancelled"]:
        sentences.append("The search was cancelled before it finished.")
    return sentences


def _limits(report: Json) -> Iterable[str]:
    """Name the clinics that do not let this one browse."""
    for member in report.get("blocked_by", ()):
        yield f"{member['name']} has blocked this clinic, so its studies are not shown."
    if names := sorted(member["name"] for member in report.get("named_only", ())):
        who = f"{', '.join(names)} {'answer' if names[1:] else 'answers'} only for a named patient"
        if report["named"]:
            yield f"{who}. If a study is missing, check that you have typed the full name."
        elif value := report.get("placeholder"):
            yield f"{who}, and this {value.replace('_', ' ')} counts as a placeholder."
            yield (
                "Ask the other clinic to send the study. In an emergency, ask for its UID, and run "
                "`meshpacs fetch STUDY_UID --emergency REASON`."
            )
        else:
            yield f"{who}. Complete the search: meshpacs find FAMILY GIVEN BIRTH_DATE"


def is_covered(found: Json) -> bool:
    return bool(found["complete"] or found["covered"])


def missing_answer(member: Json) -> str:
    """Why a member has not answered, and what that hides."""
    if not (absence := member.get("absence")):
        return _reason(member)
    return str(absence["what"]) if absence["covered"] else f"{_reason(member)} {absence['what']}"


def _reason(member: Json) -> str:
    name = str(member["name"])
    absence = member.get("absence") or {}
    has_stopped = absence.get("percent") is not None and not absence["received_since_us"]
    match member["status"]:
        case "unreachable" if member["since_us"] and has_stopped:
            return f"{name} has been off since {clock(member['since_us'])}."
        case "unreachable" if member["since_us"]:
            return f"{name} has not been heard from since {clock(member['since_us'])}."
        case "unreachable":
            return f"This node has never heard from {name}."
        case "skewed":
            minutes = abs(member["skew_us"]) / 60e6
            direction = "ahead of" if member["skew_us"] > 0 else "behind"
            return (
                f"The clock of {name} is {minutes:.0f} min {direction} ours; it cannot answer. "
                "Either may be wrong: synchronize both with NTP."
            )
        case status:
            return labels("studies").get(status, f"{{name}}: {status}").format(name=name)
