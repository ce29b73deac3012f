//! The providers of `faker` that take no arguments (*pure*). `template` looks them up.

use std::net::Ipv4Addr;

use fake::faker::address::en as address;
use fake::faker::company::en as company;
use fake::faker::currency::en as currency;
use fake::faker::filesystem::en as file;
use fake::faker::internet::en as internet;
use fake::faker::lorem::en as lorem;
use fake::faker::name::en as name;
use fake::faker::phone_number::en as phone;
use fake::faker::{barcode, creditcard, finance, job};
use fake::rand::RngCore;
use fake::{Dummy, Fake};
use weir_core::random::{Random, SplitMix64, draw_u128};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Its names with blanks between them, and how it makes a text.
pub(super) struct Provider(pub(super) &'static str, fn(&mut Dice) -> String);

/// Weir's generator, as the crate `fake` takes one.
pub(super) struct Dice(pub(super) SplitMix64);

#[rustfmt::skip]
pub(super) const PROVIDERS: &[Provider] = &[
    Provider("Name.firstName", |dice| dice.text(name::FirstName())),
    Provider("Name.lastName", |dice| dice.text(name::LastName())),
    Provider("Name.fullName Name.name", Dice::person),
    Provider("Name.prefix", |dice| dice.text(name::Title())),
    Provider("Name.suffix", |dice| dice.text(name::Suffix())),
    Provider("Name.username Internet.username", |dice| dice.text(internet::Username())),
    Provider("Address.city Address.cityName", Dice::place),
    Provider("Address.country Country.name", |dice| dice.text(address::CountryName())),
    Provider("Address.countryCode", |dice| dice.text(address::CountryCode())),
    Provider("Address.state", |dice| dice.text(address::StateName())),
    Provider("Address.stateAbbr", |dice| dice.text(address::StateAbbr())),
    Provider("Address.streetName", |dice| dice.text(address::StreetName())),
    Provider("Address.buildingNumber", |dice| dice.text(address::BuildingNumber())),
    Provider("Address.streetAddress", Dice::street),
    Provider("Address.secondaryAddress", |dice| dice.text(address::SecondaryAddress())),
    Provider("Address.zipCode Address.postcode", Dice::zip_code),
    Provider("Address.fullAddress", |dice| {
        let (street, city, state) = (dice.street(), dice.place(), dice.text(address::StateAbbr()));
        format!("{street}, {city}, {state} {}", dice.zip_code())
    }),
    Provider("Address.latitude", |dice| format!("{:.6}", dice.0.unit() * 180.0 - 90.0)),
    Provider("Address.longitude", |dice| format!("{:.6}", dice.0.unit() * 360.0 - 180.0)),
    Provider("Address.timeZone", |dice| dice.text(address::TimeZone())),
    Provider("Internet.uuid", Dice::uuid),
    Provider("Internet.emailAddress", |dice| dice.text(internet::FreeEmail())),
    Provider("Internet.safeEmailAddress", |dice| dice.text(internet::SafeEmail())),
    Provider("Internet.domainName", Dice::domain),
    Provider("Internet.url", |dice| format!("https://www.{}/{}", dice.domain(), dice.text(lorem::Word()))),
    Provider("Internet.password", |dice| dice.text(internet::Password(8..17))),
    Provider("Internet.ipV4Address", |dice| dice.text(internet::IPv4())),
    Provider("Internet.publicIpV4Address", Dice::public_address),
    Provider("Internet.privateIpV4Address", |dice| {
        Ipv4Addr::from(10 << 24 | dice.next_u32() >> 8).to_string()
    }),
    Provider("Internet.ipV6Address", |dice| dice.text(internet::IPv6())),
    Provider("Internet.macAddress", |dice| dice.text(internet::MACAddress())),
    Provider("Internet.userAgent Internet.userAgentAny", |dice| dice.text(internet::UserAgent())),
    Provider("PhoneNumber.phoneNumber", |dice| dice.text(phone::PhoneNumber())),
    Provider("PhoneNumber.cellPhone", |dice| dice.text(phone::CellNumber())),
    Provider("Company.name", |dice| dice.text(company::CompanyName())),
    Provider("Company.industry", |dice| dice.text(company::Industry())),
    Provider("Company.profession", |dice| dice.text(company::Profession())),
    Provider("Company.buzzword", |dice| dice.text(company::Buzzword())),
    Provider("Company.catchPhrase", |dice| dice.text(company::CatchPhrase())),
    Provider("Job.title", |dice| dice.text(job::en::Title())),
    Provider("Job.field Commerce.department", |dice| dice.text(job::en::Field())),
    Provider("Job.position", |dice| dice.text(job::en::Position())),
    Provider("Commerce.productName", |dice| {
        format!("{} {}", dice.text(company::Buzzword()), dice.text(company::BuzzwordTail()))
    }),
    Provider("Commerce.price", |dice| format!("{:.2}", dice.0.unit() * 100.0)),
    Provider("Currency.code Money.currencyCode", |dice| dice.text(currency::CurrencyCode())),
    Provider("Currency.name", |dice| dice.text(currency::CurrencyName())),
    Provider("Finance.creditCard Business.creditCardNumber", |dice| {
        dice.text(creditcard::en::CreditCardNumber())
    }),
    Provider("Finance.bic", |dice| dice.text(finance::en::Bic())),
    Provider("Code.isbn10", |dice| dice.text(barcode::en::Isbn10())),
    Provider("Code.isbn13", |dice| dice.text(barcode::en::Isbn13())),
    Provider("File.fileName", |dice| dice.text(file::FileName())),
    Provider("File.extension", |dice| dice.text(file::FileExtension())),
    Provider("File.mimeType", |dice| dice.text(file::MimeType())),
    Provider("Lorem.word", |dice| dice.text(lorem::Word())),
    Provider("Lorem.sentence", |dice| dice.text(lorem::Sentence(3..9))),
    Provider("Lorem.paragraph", |dice| dice.text(lorem::Paragraph(3..6))),
    Provider("Bool.bool", |dice| (dice.0.below(2) == 1).to_string()),
    Provider("Number.digit Number.randomDigit", |dice| dice.0.below(10).to_string()),
    Provider("Number.randomDigitNotZero", |dice| (1 + dice.0.below(9)).to_string()),

    // A few generated names stand in for each list from fiction or astronomy, so that values repeat.
    Provider("HarryPotter.character HarryPotter.characters", |dice| dice.one_of(200, "wizard").person()),
    Provider("HarryPotter.spell HarryPotter.spells", |dice| dice.one_of(80, "spell").phrase()),
    Provider("HarryPotter.location", |dice| dice.one_of(40, "castle").place()),
    Provider("HarryPotter.house", |dice| dice.one_of(4, "house").text(name::LastName())),
    Provider("DrWho.theDoctors DrWho.doctor", |dice| {
        format!("Dr. {}", dice.one_of(13, "doctor").text(name::LastName()))
    }),
    Provider("HitchhikersGuideToTheGalaxy.character", |dice| dice.one_of(30, "traveller").person()),
    Provider("HitchhikersGuideToTheGalaxy.location", |dice| dice.one_of(30, "planet").place()),
    Provider("HitchhikersGuideToTheGalaxy.starship", |dice| dice.one_of(8, "starship").phrase()),
    Provider("RickAndMorty.character", |dice| dice.one_of(30, "relative").person()),
    Provider("RickAndMorty.location", |dice| dice.one_of(30, "dimension").place()),
    Provider("Superhero.name", |dice| dice.one_of(500, "hero").phrase()),
    Provider("Superhero.power", |dice| dice.one_of(100, "power").text(company::BuzzwordTail())),
    Provider("Space.star", |dice| dice.one_of(14, "star").phrase()),
    Provider("Space.nasaSpaceCraft", |dice| dice.one_of(10, "spacecraft").phrase()),
];

impl Provider {
    pub(super) fn text(&self, dice: &mut Dice) -> String {
        self.1(dice)
    }
}

impl Dice {
    fn text<F>(&mut self, faker: F) -> String
    where
        String: Dummy<F>,
    {
        faker.fake_with_rng(self)
    }

    /// The dice of one member of a list, which is the same in all tables.
    fn one_of(&mut self, count: u64, list: &str) -> Dice {
        Dice(SplitMix64::new(xxh3_64_with_seed(list.as_bytes(), self.0.below(count))))
    }

    /// A member of a list of Datafaker that Weir does not have, by the list's name in lower case.
    pub(super) fn stand_in(&mut self, list: &str) -> String {
        let mut member = self.one_of(50, list);
        match list.rsplit('.').next().unwrap_or(list).trim_end_matches('s') {
            "character" | "author" | "actor" | "player" | "namewithmiddle" => member.person(),
            "location" | "city" | "capital" | "planet" => member.place(),
            "quote" | "fact" | "description" => member.text(lorem::Sentence(3..9)),
            _ => member.phrase(),
        }
    }

    fn person(&mut self) -> String {
        self.text(name::Name())
    }

    /// The crate's own cities have a blank before their suffix.
    fn place(&mut self) -> String {
        self.text(name::LastName()) + &self.text(address::CitySuffix())
    }

    /// Two Latin words with capitals.
    fn phrase(&mut self) -> String {
        let capital = |mut word: String| {
            word.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase);
            word
        };
        [self.text(lorem::Word()), self.text(lorem::Word())].map(capital).join(" ")
    }

    fn street(&mut self) -> String {
        format!("{} {}", self.text(address::BuildingNumber()), self.text(address::StreetName()))
    }

    fn zip_code(&mut self) -> String {
        format!("{:05}", self.0.below(100_000))
    }

    fn domain(&mut self) -> String {
        let name = self.text(name::LastName()).to_lowercase().replace('\'', "");
        format!("{name}.{}", self.text(internet::DomainSuffix()))
    }

    /// Of version 4, as RFC 9562 has it.
    fn uuid(&mut self) -> String {
        let bits = draw_u128(&mut self.0) & !(0xf << 76 | 3 << 62) | 4 << 76 | 2 << 62;
        let mut text = format!("{bits:032x}");
        [20, 16, 12, 8].into_iter().for_each(|at| text.insert(at, '-'));
        text
    }

    /// Leaves out all first bytes under which some addresses are reserved.
    fn public_address(&mut self) -> String {
        loop {
            let address = Ipv4Addr::from(self.next_u32());
            if !matches!(address.octets()[0], 0 | 10 | 100 | 127 | 169 | 172 | 192 | 198 | 203 | 224..) {
                return address.to_string();
            }
        }
    }
}

impl RngCore for Dice {
    fn next_u32(&mut self) -> u32 {
        (self.0.next_u64() >> 32) as u32
    }

    fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.0.next_u64() as u8);
    }
}
